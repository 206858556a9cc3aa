internal import OCI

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

    /// Resolves the distinct images concurrently.
    ///
    /// Throws the error of the first failed request.
    mutating func resolve(
        _ requests: [Request], resolveMode: String, _ environment: any FrontendEnvironment
    ) async throws {
        var keys: Set<Key> = []
        let pending = requests.filter { keys.insert($0.key).inserted }
        let results = await withTaskGroup(of: (Key, Result<BaseImage, any Error>).self) { group in
            for request in pending {
                group.addTask {
                    do {
                        let image = try await environment.resolveImage(
                            request.reference, platform: request.platform, resolveMode: resolveMode,
                            logName: request.logName)
                        return (request.key, .success(image))
                    } catch let error where error is CancellationError || error is SourceReplacedError {
                        return (request.key, .failure(error))
                    } catch {
                        let text = "\(request.written): \(error)"
                        return (request.key, .failure(DockerfileError(.imageNotResolved, text, lines: [request.lines])))
                    }
                }
            }
            var results: [Key: Result<BaseImage, any Error>] = [:]
            for await (key, result) in group { results[key] = result }
            return results
        }
        for request in pending { images[request.key] = try results[request.key]?.get() }
    }
}
