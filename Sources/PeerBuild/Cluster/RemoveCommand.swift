internal import ArgumentParser
internal import Client
internal import Foundation
internal import Interfaces
internal import Protos
internal import SwiftProtobuf

/// `peerbuild remove`.
struct RemoveCommand: AsyncParsableCommand {
    private typealias Response = Peerbuild_V1_RemoveNodesResponse

    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "remove", abstract: "Remove dead or compromised nodes from the cluster",
        discussion: """
            Shows the remaining nodes, and gives a new cluster key only to those. All other keys and all join tokens stop \
            working at once. A healthy node leaves with `peerbuild leave` instead.
            """)

    /// Each of two rounds may wait until gossip has declared a node dead.
    private static let timeout: Duration = .seconds(120)

    @Argument(help: ArgumentHelp("Names or IDs of the nodes", valueName: "node")) var nodes: [String]
    @OptionGroup var connection: ConnectionFlags
    @Flag(help: "Only forget the nodes, because their disks were destroyed") var keepKeys: Bool = false
    @Flag(name: [.long, .short], help: "Do not ask whether the remaining nodes are yours") var yes: Bool = false
    @OptionGroup var keyFile: NewKeyFile

    func validate() throws {
        if keepKeys, keyFile.out != nil { throw ValidationError("--keep-keys makes no new key; remove --out") }
    }

    func run() async throws {
        var request: Peerbuild_V1_RemoveNodesRequest = .with {
            $0.nodes = nodes
            $0.keepKeys = keepKeys
        }
        guard !keepKeys else {
            let response: Response = try await call(request)
            return Terminal.printError("Removed \(Self.names(response.removed)). The keys and tokens are unchanged.")
        }
        request.dryRun = true
        let plan: Response = try await call(request)
        Terminal.printResult(Self.table(of: plan))
        try confirm()
        request.dryRun = false
        request.nodes = plan.removed.map(\.id)
        request.remaining = plan.remaining.map(\.id)
        let response: Response = try await keyFile.withKey { key in
            request.key = key
            return try await call(request)
        }
        Terminal.printResult(Self.summary(of: response))
    }

    private func call(_ request: Peerbuild_V1_RemoveNodesRequest) async throws -> Response {
        try await connection.call("remove", timeout: Self.timeout) {
            try await $0.administration.removeNodes(request, options: $1)
        }
    }

    /// An intruder may have joined under further names, and only an administrator can tell.
    private func confirm() throws {
        guard !yes else { return }
        guard isatty(STDIN_FILENO) == 1 else {
            throw CommandError(
                usage: "nothing was changed; check that all nodes that get the new key are yours, and add --yes")
        }
        Terminal.writeProgress("Are all nodes that get the new key yours? [y/N] ")
        guard ["y", "yes"].contains(readLine()?.trimmingCharacters(in: .whitespaces).lowercased()) else {
            throw CommandError("nothing was changed; name the other nodes to remove as well")
        }
    }

    private static func table(of plan: Response) -> String {
        let groups: [(nodes: [Peerbuild_V1_RemovalNode], outcome: String)] = [
            (plan.removed, "is removed"), (plan.remaining, "gets the new key"),
            (plan.leftOut, "is down, and will need a new token"),
        ]
        let rows: [[String]] = groups.flatMap { group in
            group.nodes.sorted { $0.name < $1.name }.map { [$0.name, $0.id, $0.address, group.outcome] }
        }
        return TextTable.format(["NODE", "ID", "ADDRESS", "OUTCOME"], rows, overflowing: [.below("ID")])
    }

    private static func names(_ nodes: [Peerbuild_V1_RemovalNode]) -> String {
        nodes.map(\.name).sorted().joined(separator: ", ")
    }

    private static func summary(of response: Response) -> String {
        var paragraphs: [String] = [
            "Removed \(names(response.removed)). The new key is at \(names(response.remaining)). All join tokens, pull tokens and dashboard links are revoked."
        ]
        if !response.leftOut.isEmpty {
            paragraphs.append(
                "These nodes lack the key, and need `peerbuild join` with a new token, or a new key file: \(names(response.leftOut))."
            )
        }
        var known: [String] = [
            "The secrets, registry credentials and sources of the builds that it took part in. Replace them.",
            "What it has written as a member. Review `peerbuild config history` and `peerbuild cert revoke --list`, and run `peerbuild prune --all`.",
            "Its TLS certificate, which clients accept for its own names until it expires.",
        ]
        if response.hasBucket_p {
            known.append("The key and credentials of the cache bucket. Replace both, and use a new prefix.")
        }
        if response.removed.contains(where: \.signer) {
            known.append(
                "The CA's key, with which it can make itself an administrator. Replace the CA at all nodes and clients."
            )
        }
        paragraphs.append("If a removed node was compromised, it still has:")
        return "\n" + (paragraphs + known.map { "- " + $0 }).map { TextTable.paragraph($0) }.joined(separator: "\n")
    }
}
