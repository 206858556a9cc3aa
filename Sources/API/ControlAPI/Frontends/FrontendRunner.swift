internal import GRPCCore
internal import Interfaces
internal import LLB

/// Runs the frontend that a client requests: the built-in one, or an image.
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
            // Tells a Dockerfile frontend that it was chosen, so that it does not look for another one.
            if let line { attributes["cmdline"] = line }
            return try await Self.located(error.sources) { [attributes] in
                try await handle.recordingFrontend("gateway.v0", attributes: attributes, inputs: inputs) {
                    try await FrontendImage(
                        name: image, reason: error.message, attributes: attributes, inputs: inputs, build: build,
                        handle: handle, runner: self
                    ).run()
                }
            }
        }
    }

    /// Runs `body`, and gives an error without a source location that of the line which names the image.
    static func located<Value>(
        _ sources: [BuildError.SourceLocation], _ body: () async throws -> Value
    ) async throws -> Value {
        do { return try await body() } catch {
            // A frontend's own status has its locations, and a cancellation needs none.
            if error is ReturnedError || error is CancellationError { throw error }
            var failure = BuildError(wrapping: error)
            if failure.sources.isEmpty { failure.sources = sources }
            throw failure
        }
    }
}

extension BuildError {
    /// Keeps a build error as it is, and takes the message of any other.
    init(wrapping error: any Error) {
        self = error as? BuildError ?? BuildError((error as? RPCError)?.message ?? "\(error)")
    }
}

/// Normalises frontend names.
enum FrontendName {
    private static let builtIn = "dockerfile.v0"

    /// Maps `gateway.v0` with the source `dockerfile.v0` to the built-in frontend.
    static func resolved(_ name: String, attributes: [String: String]) -> String {
        guard name == "gateway.v0", attributes["source"] == builtIn else { return name }
        // A named context for it selects an image instead.
        let context = "context:" + builtIn
        let isReplaced = attributes.keys.contains { $0 == context || $0.hasPrefix(context + "::") }
        return isReplaced ? name : builtIn
    }
}
