internal import ArgumentParser
internal import Client

/// `peerbuild uncordon`.
struct UncordonCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "uncordon", abstract: "Return a cordoned or drained node to service")

    @OptionGroup var options: ConnectionFlags
    @Argument(help: "Name or ID of the node") var node: String

    func run() async throws {
        let node = node
        try await options.withNode { try await $0.cordon(node: node, false) }
    }
}
