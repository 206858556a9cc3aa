internal import Daemon
internal import ArgumentParser
internal import Client
internal import Protos
internal import Synchronization

/// `peerbuild drain`: makes a node ready to stop.
struct DrainCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "drain", abstract: "Lets a node finish its work and gives its results to other nodes.",
        discussion: "The node takes no new steps or clients until `uncordon` or its next start.")

    @OptionGroup var options: NodeOptions
    @OptionGroup var drain: DrainOptions
    @Argument(help: "Name or id of the node.") var node: String

    func validate() throws {
        if node.isEmpty { throw ValidationError("the name of the node is empty; `peerbuild status` lists the nodes") }
    }

    func run() async throws {
        let last = try await options.withNode { [drain, node] in try await drain.run(node, over: $0) }
        guard let last else { throw CallFailure("the node is too old to wait for a drain; `peerbuild cordon` works") }
        guard last.complete else {
            throw CallFailure("\(last.text); it stays out of service, and you can drain it again")
        }
        Terminal.printResult(last.text)
    }
}

/// How long a command waits for a drain.
struct DrainOptions: ParsableArguments {
    @Option(help: "Longest wait, such as 10m; the node's --drain-timeout by default.") var timeout: DurationArgument?

    func validate() throws {
        guard let timeout, .nanoseconds(timeout.nanoseconds) > NodeConfiguration.drainTimeoutMax else { return }
        throw ValidationError("--timeout must be 24h at most")
    }

    /// Shows what the node says whenever that changes, and returns its last word; nil if the node is too old.
    func run(_ node: String?, over connection: NodeConnection) async throws -> Peerbuild_V1_DrainProgress? {
        let shown = Mutex("")
        return try await connection.drainFully(
            node: node, milliseconds: timeout.map { UInt32(clamping: $0.nanoseconds / 1_000_000) }
        ) { text in
            if shown.withLock({ exchange(&$0, with: text) }) != text { Terminal.printError(text) }
        }
    }
}

/// `peerbuild cordon`: no new steps for a node.
struct CordonCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "cordon", abstract: "Stops giving new steps to a node; it still leads builds.")

    @OptionGroup var options: NodeOptions
    @Argument(help: "Name or id of the node.") var node: String

    func run() async throws {
        let node = node
        try await options.withNode { try await $0.cordon(node: node, true) }
    }
}

/// `peerbuild uncordon`: takes `cordon` and `drain` back.
struct UncordonCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "uncordon", abstract: "Takes a cordoned or drained node back into service.")

    @OptionGroup var options: NodeOptions
    @Argument(help: "Name or id of the node.") var node: String

    func run() async throws {
        let node = node
        try await options.withNode { try await $0.cordon(node: node, false) }
    }
}

/// `peerbuild leave`: the addressed node drains, says good-bye and stops.
struct LeaveCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "leave", abstract: "Drains the addressed node; it then leaves the cluster and stops.")

    @OptionGroup var options: NodeOptions
    @OptionGroup var drain: DrainOptions

    func run() async throws {
        try await options.withNode { [drain] connection in
            let last = try await drain.run(nil, over: connection)
            Terminal.printError(last?.text ?? "the node is too old to drain; it leaves at once")
            try await connection.leave()
        }
    }
}

/// `peerbuild version`.
struct VersionCommand: ParsableCommand {
    static let configuration = CommandConfiguration(commandName: "version", abstract: "Prints the version.")

    func run() { Terminal.printResult("peerbuild \(PeerBuildCommand.version)") }
}
