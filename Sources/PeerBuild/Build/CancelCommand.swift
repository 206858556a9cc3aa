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
    @Argument(help: "Reference of the build, or its start") var build: String

    func run() async throws {
        let whole: String = try await node.call("cancel") { connection, options in
            let whole: String = try await HistoryCommand.randomReference(startingWith: build, at: connection)
            _ = try await connection.builds.cancel(.with { $0.ref = whole }, options: options)
            return whole
        }
        Terminal.printError("peerbuild: cancelled build \(whole)")
    }
}
