internal import OCI
internal import Tasks

/// The images of a build, each resolved once.
struct ResolvedImages {
    /// A request for an image, identified by its reference and platform.
    struct Request: Sendable {
        var reference: Reference
        var platform: Platform
        /// The step name that clients display.
        var logName: String
        /// The reference as written, for error messages.
        var written: String
        var lines: LineRange

        fileprivate var key: Key { Key(reference: reference.description, platform: platform) }
    }

    fileprivate struct Key: Hashable, Sendable {
        var reference: String
        var platform: Platform
    }

    private var images: [Key: BaseImage] = [:]

    subscript(request: Request) -> BaseImage? { images[request.key] }

    /// Resolves the distinct unknown images concurrently.
    ///
    /// Throws the error of the first failed request.
    mutating func resolve(
        _ requests: [Request], resolveMode: String, _ environment: any FrontendEnvironment
    ) async throws {
        var keys: Set<Key> = []
        let pending = requests.filter { images[$0.key] == nil && keys.insert($0.key).inserted }
        let results = await pending.concurrentMap { request async -> Result<BaseImage, any Error> in
            do {
                let image = try await environment.resolveImage(
                    request.reference, platform: request.platform, resolveMode: resolveMode, logName: request.logName)
                return .success(image)
            } catch let error where error is CancellationError || error is SourceReplacedError {
                return .failure(error)
            } catch {
                let text = "\(request.written): \(error)"
                return .failure(DockerfileError(.imageNotResolved, text, lines: [request.lines]))
            }
        }
        for (request, result) in zip(pending, results) { images[request.key] = try result.get() }
    }
}
