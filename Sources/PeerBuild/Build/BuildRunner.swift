internal import Client
internal import Foundation
internal import Rootless
internal import TraceExport

/// Runs a build for a command: selects the node, displays the progress, and cancels the build on a signal.
struct BuildRunner {
    let node: ConnectionFlags
    let environment: [String: String]
    /// Nil to use `BUILDKIT_PROGRESS`.
    let progress: ProgressMode?
    /// Whether this process continues in the background once the context is uploaded.
    var detaches = false
    /// Whether a successful build ends with a summary, in the human-readable progress modes.
    var summarises = false
    /// Receives each update of the progress, whatever the progress mode.
    var observer: @Sendable (ProgressUpdate) -> Void = { _ in }

    private var mode: ProgressMode {
        progress ?? environment["BUILDKIT_PROGRESS"].flatMap { try? ProgressMode.parse($0) } ?? .auto
    }

    /// Re-executes the command as root of a user namespace if an unprivileged user has to build without a node.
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
        let choice = try await node.resolve(environment: environment)
        let addresses = embedded.map { [$0.address] } ?? choice.addresses
        let (trace, exporter) = Tracing.ofClient(environment)
        let (start, summarises) = (ContinuousClock.now, summarises && mode != .quiet && mode != .rawjson)
        let result = await withProgress(then: { await embedded?.stop() }) {
            [detaches, observer, tls = choice.tls] display in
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
                observer($0)
                await display.show($0)
            }
            return (outcome, await display.summary, start.duration(to: .now) / .seconds(1))
        }
        await exporter?.flush()
        let (outcome, summary, seconds) = try await choice.explaining { try result.get() }
        if summarises {
            let columns = max(Terminal.narrowest, Terminal.columns())
            Terminal.printError(summary.text(seconds: seconds, report: outcome.report, columns: columns))
        }
        return outcome
    }

    /// Displays the progress of `work` and cancels it on a signal.
    ///
    /// `cleanUp` runs before the default signal handling is restored.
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

    /// Starts an embedded node if no address is given and no node listens at the default address.
    private func embeddedNode() async throws -> EmbeddedNode? {
        let choice = try node.choice(environment: environment)
        guard !choice.isExplicit else { return nil }
        do {
            _ = try await NodeConnection.firstListening(choice.addresses)
            return nil
        } catch let error as UnreachableError where !error.isDenied {
            Terminal.printError("peerbuild: no node answers at \(choice.addresses[0]); building in this process")
            return try await EmbeddedNode.start()
        }
    }

    /// Reads the Docker CLI's registry credentials.
    static func credentials(_ environment: [String: String]) throws -> DockerConfig {
        try DockerConfig(environment: environment) { Terminal.printError("warning: \($0)") }
    }
}
