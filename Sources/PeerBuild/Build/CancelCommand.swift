internal import ArgumentParser
internal import Client
internal import GRPCCore
internal import Protos
internal import SwiftProtobuf

/// `peerbuild cancel`.
struct CancelCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "cancel", abstract: "Cancel a build on any node")

    @OptionGroup var node: ConnectionFlags
    @Argument(help: "Reference of the build") var build: String

    func run() async throws {
        let request = Peerbuild_V1_CancelRequest.with { $0.ref = build }
        _ = try await node.call("cancel") { try await $0.builds.cancel(request, options: $1) }
        Terminal.printError("peerbuild: cancelled build \(build)")
    }
}
