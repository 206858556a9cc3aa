internal import ArgumentParser
internal import Client

/// `peerbuild cordon`.
struct CordonCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "cordon", abstract: "Stop scheduling steps on a node; it still coordinates builds")

    @OptionGroup var options: ConnectionFlags
    @Argument(help: "Name or ID of the node") var node: String

    func run() async throws {
        let node = node
        try await options.withNode { try await $0.cordon(node: node, true) }
    }
}
