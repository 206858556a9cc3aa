internal import BuildClient
internal import Foundation
internal import Rootless
internal import TraceExport

/// Runs a build for a command: finds its node, shows the progress, and cancels it when the user wants to leave.
struct ShownBuild {
    let node: NodeOptions
    let environment: [String: String]
    /// Nil for what the environment says.
    let progress: ProgressMode?
    /// Whether this process goes on in the background once the node has the files.
    var detaches = false

    /// Starts the command again as the root of a user namespace, if an ordinary user has to build without a node.
    ///
    /// Call it before the command reads its input.
    static func prepareWithoutRoot(_ node: NodeOptions, _ environment: [String: String]) async throws {
        let choice = try node.choice(environment: environment)
        guard NamespaceEntry.isNeeded, !choice.isExplicit else { return }
        do { _ = try await NodeConnection.firstListening(choice.addresses) } catch is UnreachableError {
            try NamespaceEntry.enter()
        }
    }

    func run(_ request: BuildRequest) async throws -> BuildRun.Outcome {
        let embedded = detaches ? nil : try await embeddedNode()
        let (addresses, tls) = (try addresses(embedded), node.tls)
        let (trace, exporter) = Tracing.ofClient(environment)
        let result = await showing(then: { await embedded?.stop() }) { [detaches] display in
            var request = request
            request.trace = trace
            if detaches {
                request.detachment = Detachment { reference in
                    await display.finish()
                    BackgroundClient.leave(reference)
                }
            }
            return try await BuildRun.run(request, atAnyOf: addresses, tls: tls) { address, error in
                if error is HandedOver { return Terminal.printError("peerbuild: \(error)") }
                let reason = (error as? BuildFailure)?.message ?? "\(error)"
                Terminal.printError(
                    "peerbuild: the node at \(address) is gone (\(reason)); the build goes on at the next one")
            } report: {
                await display.show($0)
            }
        }
        await exporter?.flush()
        return try result.get()
    }

    /// Draws the progress of `work`, which a signal cancels; `cleanUp` follows before signals end the process again.
    func showing<Value: Sendable>(
        then cleanUp: () async -> Void, _ work: @escaping @Sendable (ProgressDisplay) async throws -> Value
    ) async -> Result<Value, any Error> {
        let mode = progress ?? environment["BUILDKIT_PROGRESS"].flatMap(ProgressMode.init(rawValue:)) ?? .auto
        let display = ProgressDisplay(
            mode.printer(isTerminal: Terminal.isInteractive, columns: Terminal.columns), write: Terminal.writeProgress)
        let build = Task { try await work(display) }
        let interrupts = Interrupts { build.cancel() }
        let drawing = Task { await display.draw() }
        let result = await build.result
        drawing.cancel()
        await drawing.value
        await display.finish()
        await cleanUp()
        interrupts.stop()
        return result
    }

    /// With the default address and nobody there: a node in this process.
    private func embeddedNode() async throws -> EmbeddedNode? {
        let choice = try node.choice(environment: environment)
        guard !choice.isExplicit else { return nil }
        do {
            _ = try await NodeConnection.firstListening(choice.addresses)
            return nil
        } catch is UnreachableError {
            Terminal.printError("peerbuild: no node answers at \(choice.addresses[0]); building in this process")
            return try await EmbeddedNode.start()
        }
    }

    private func addresses(_ embedded: EmbeddedNode?) throws -> [NodeAddress] {
        guard let embedded else { return try node.choice(environment: environment).addresses }
        return [try NodeAddress(parsing: embedded.address)]
    }

    /// The logins that the Docker CLI has.
    static func credentials(_ environment: [String: String]) throws -> DockerConfig {
        try DockerConfig(directory: environment["DOCKER_CONFIG"] ?? (environment["HOME"] ?? "/root") + "/.docker")
    }
}
