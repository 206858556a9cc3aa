internal import ArgumentParser
internal import Client
internal import Daemon
internal import Protos
internal import Synchronization

/// `peerbuild drain`.
struct DrainCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "drain", abstract: "Let a node finish its work and replicate its cache to other nodes",
        discussion: "The node accepts no new steps or builds until it is uncordoned or restarted.")

    @OptionGroup var options: ConnectionFlags
    @OptionGroup var drain: DrainFlags
    @Argument(help: "Name or ID of the node") var node: String

    func validate() throws {
        if node.isEmpty { throw ValidationError("the name of the node is empty; `peerbuild status` lists the nodes") }
    }

    func run() async throws {
        let last = try await options.withNode { [drain, node] in try await drain.run(node, over: $0) }
        guard last.complete else {
            throw CallError("\(last.text); it stays out of service, and you can drain it again")
        }
        Terminal.printResult(last.text)
    }
}

/// The timeout flag of `drain` and `leave`.
struct DrainFlags: ParsableArguments {
    @Option(help: "Maximum time to wait, such as 10m (default: the node's --drain-timeout)") var timeout:
        DurationArgument?

    func validate() throws {
        guard let timeout, .nanoseconds(timeout.nanoseconds) > NodeConfiguration.drainTimeoutMax else { return }
        throw ValidationError("--timeout must be 24h at most")
    }

    /// Drains a node, prints its progress whenever that changes, and returns the final progress message.
    func run(_ node: String?, over connection: NodeConnection) async throws -> Peerbuild_V1_DrainProgress {
        let shown = Mutex("")
        return try await connection.drainFully(
            node: node, milliseconds: timeout.map { UInt32(clamping: $0.nanoseconds / 1_000_000) }
        ) { text in
            if shown.withLock({ exchange(&$0, with: text) }) != text { Terminal.printError(text) }
        }
    }
}
