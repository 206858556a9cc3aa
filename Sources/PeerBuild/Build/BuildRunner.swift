internal import Client
internal import Foundation
internal import Rootless
internal import TraceExport

/// Runs a build for a command: finds its node, shows the progress, and cancels it when the user wants to leave.
struct BuildRunner {
    let node: ConnectionFlags
    let environment: [String: String]
    /// Nil for what the environment says.
    let progress: ProgressMode?
    /// Whether this process goes on in the background once the node has the files.
    var detaches = false
    /// Whether a build that succeeds ends with a summary, in the modes that people read.
    var summarises = false

    private var mode: ProgressMode {
        progress ?? environment["BUILDKIT_PROGRESS"].flatMap { try? ProgressMode.parse($0) } ?? .auto
    }

    /// Starts the command again as the root of a user namespace, if an ordinary user has to build without a node.
    ///
    /// Call it before the command reads its input.
    static func enterUserNamespaceIfNeeded(_ node: ConnectionFlags, _ environment: [String: String]) async throws {
        let choice = try node.choice(environment: environment)
        guard RootlessNamespace.isNeeded, !choice.isExplicit else { return }
        do { _ = try await NodeConnection.firstListening(choice.addresses) } catch is UnreachableError {
            try RootlessNamespace.enter()
        }
    }

    func run(_ request: SolveOptions) async throws -> ClientBuild.Outcome {
        let embedded = detaches ? nil : try await embeddedNode()
        let (addresses, tls) = (try addresses(embedded), node.tls)
        let (trace, exporter) = Tracing.ofClient(environment)
        let (start, summarises) = (ContinuousClock.now, summarises && mode != .quiet && mode != .rawjson)
        let result = await withProgress(then: { await embedded?.stop() }) { [detaches] display in
            var request = request
            request.trace = trace
            if detaches {
                request.detachment = Detachment { reference in
                    await display.finish()
                    BackgroundClient.detach(reference)
                }
            }
            let outcome = try await ClientBuild.run(request, atAnyOf: addresses, tls: tls, wantsReport: summarises) {
                address, error in
                if error is BuildMigrated { return Terminal.printError("peerbuild: \(error)") }
                let reason = (error as? SolveError)?.message ?? "\(error)"
                Terminal.printError(
                    "peerbuild: the node at \(address) is unreachable (\(reason)); failing over to the next node")
            } report: {
                await display.show($0)
            }
            return (outcome, await display.summary, start.duration(to: .now) / .seconds(1))
        }
        await exporter?.flush()
        let (outcome, summary, seconds) = try result.get()
        if summarises {
            let columns = max(Terminal.narrowest, Terminal.columns())
            Terminal.printError(summary.text(seconds: seconds, report: outcome.report, columns: columns))
        }
        return outcome
    }

    /// Draws the progress of `work`, which a signal cancels; `cleanUp` follows before signals end the process again.
    func withProgress<Value: Sendable>(
        then cleanUp: () async -> Void, _ work: @escaping @Sendable (ProgressDisplay) async throws -> Value
    ) async -> Result<Value, any Error> {
        let style = ProgressStyle(environment: environment)
        let printer = mode.printer(
            isTerminal: Terminal.isInteractive, style: style, columns: Terminal.columns, lines: Terminal.lines)
        for warning in style.warnings where printer is TerminalProgress { Terminal.printError("peerbuild: \(warning)") }
        let display = ProgressDisplay(printer, write: Terminal.writeProgress)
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
        } catch let error as UnreachableError where !error.failures.contains(where: \.isDenied) {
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
