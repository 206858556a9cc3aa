internal import GRPCCore
internal import Interfaces
internal import LLB

/// Runs the frontend that a client asks for: a built-in one, or an image.
struct FrontendRunner: Sendable {
    let backend: any BuildBackend
    let shutdown: ServerShutdown

    func run(
        _ name: String, attributes: [String: String], inputs: [String: Pb_Definition], for build: ActiveBuild,
        _ handle: any BuildHandle
    ) async throws -> BuildResult {
        do {
            return try await handle.runFrontend(
                FrontendName.resolved(name, attributes: attributes), attributes: attributes, inputs: inputs)
        } catch let error as BuildError {
            guard case .frontendImage(let image, let line) = error.missing else { throw error }
            var attributes = attributes
            attributes["source"] = image
            // Tells a Dockerfile frontend that it has been chosen, so that it does not look for another one.
            if let line { attributes["cmdline"] = line }
            return try await Self.located(error.sources) { [attributes] in
                try await handle.recordingFrontend("gateway.v0", attributes: attributes, inputs: inputs) {
                    try await FrontendImage(
                        name: image, attributes: attributes, inputs: inputs, build: build, handle: handle, runner: self
                    ).run()
                }
            }
        }
    }

    /// A failure without a place in a file has that of the line which names the image.
    static func located<Value>(
        _ sources: [BuildError.SourceLocation], _ body: () async throws -> Value
    ) async throws -> Value {
        do { return try await body() } catch {
            // A frontend's own status has its places, and who cancels needs none.
            if error is ReturnedError || error is CancellationError { throw error }
            var failure = error as? BuildError ?? BuildError((error as? RPCError)?.message ?? "\(error)")
            if failure.sources.isEmpty { failure.sources = sources }
            throw failure
        }
    }
}

/// Which frontend a client means.
enum FrontendName {
    private static let builtIn = "dockerfile.v0"

    /// `gateway.v0` runs a frontend from an image, but BuildKit's own Dockerfile frontend is built in.
    static func resolved(_ name: String, attributes: [String: String]) -> String {
        guard name == "gateway.v0", attributes["source"] == builtIn else { return name }
        // A context of its name is another image to run in its place.
        let context = "context:" + builtIn
        let isReplaced = attributes.keys.contains { $0 == context || $0.hasPrefix(context + "::") }
        return isReplaced ? name : builtIn
    }
}
