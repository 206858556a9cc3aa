internal import ArgumentParser
internal import Client

/// `peerbuild cancel`.
struct CancelCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "cancel", abstract: "Cancel a build on any node")

    @OptionGroup var node: ConnectionFlags
    @Argument(help: "Reference of the build") var build: String

    func run() async throws {
        try await node.withNode { [build] in try await AttachedBuild(reference: build).cancel(on: $0) }
        Terminal.printError("peerbuild: cancelled build \(build)")
    }
}
