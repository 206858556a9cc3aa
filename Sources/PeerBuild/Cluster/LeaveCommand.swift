internal import ArgumentParser
internal import Client
internal import Protos

/// `peerbuild leave`.
struct LeaveCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "leave", abstract: "Drain the connected node, remove it from the cluster and stop it")

    @OptionGroup var options: ConnectionFlags
    @OptionGroup var drain: DrainFlags

    func run() async throws {
        try await options.withNode { [drain] connection in
            Terminal.printError(try await drain.run(nil, over: connection).text)
            try await connection.leave()
        }
    }
}
