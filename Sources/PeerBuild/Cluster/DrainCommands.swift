internal import ArgumentParser
internal import Client
internal import Daemon
internal import Foundation
internal import GRPCCore
internal import Protos
internal import SwiftProtobuf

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

/// `peerbuild cordon`.
struct CordonCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "cordon", abstract: "Stop scheduling steps on a node; it still coordinates builds")

    @OptionGroup var options: ConnectionFlags
    @Argument(help: "Name or ID of the node") var node: String

    func run() async throws { try await options.setCordoned(true, node: node) }
}

/// `peerbuild uncordon`.
struct UncordonCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "uncordon", abstract: "Return a cordoned or drained node to service")

    @OptionGroup var options: ConnectionFlags
    @Argument(help: "Name or ID of the node") var node: String

    func run() async throws { try await options.setCordoned(false, node: node) }
}

extension ConnectionFlags {
    /// Makes the call of `cordon` or `uncordon`.
    fileprivate func setCordoned(_ isCordoned: Bool, node: String) async throws {
        let request: Peerbuild_V1_DrainRequest = .with {
            $0.node = node
            $0.drain = isCordoned
        }
        _ = try await call(isCordoned ? "cordon" : "uncordon") { try await $0.cluster.drain(request, options: $1) }
    }
}

/// `peerbuild leave`.
struct LeaveCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "leave", abstract: "Drain the connected node, remove it from the cluster and stop it",
        discussion:
            "Without --addr or --context, that is the node of this machine, and no variable may name another one."
    )

    @OptionGroup var options: ConnectionFlags
    @OptionGroup var drain: DrainFlags

    func run() async throws {
        try options.requireOneNode(environment: ProcessInfo.processInfo.environment)
        try await options.local.withNode { [drain] connection in
            Terminal.printError(try await drain.run("", over: connection).text)
            _ = try await connection.call("leave") { try await $0.cluster.leave(.init(), options: $1) }
            Terminal.printError("the node has left its cluster, and stops")
        }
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
    ///
    /// An empty name selects the connected node.
    func run(_ node: String, over connection: NodeConnection) async throws -> Peerbuild_V1_DrainProgress {
        var request = Peerbuild_V1_DrainFullyRequest.with { $0.node = node }
        if let timeout { request.timeoutMilliseconds = UInt32(clamping: timeout.nanoseconds / 1_000_000) }
        return try await connection.call("drain") {
            try await $0.cluster.drainFully(request, options: $1) { response in
                var shown = ""
                for try await progress in response.messages {
                    guard !progress.over else { return progress }
                    if exchange(&shown, with: progress.text) != progress.text { Terminal.printError(progress.text) }
                }
                throw CallError("drain failed at \(connection.address): the node ended the call without a result")
            }
        }
    }
}
