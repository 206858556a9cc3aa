internal import Daemon
internal import ArgumentParser
internal import Client
internal import Protos
internal import Synchronization

/// `peerbuild version`.
struct VersionCommand: ParsableCommand {
    static let configuration = CommandConfiguration(commandName: "version", abstract: "Show the version")

    func run() { Terminal.printResult("peerbuild \(PeerBuildCommand.version)") }
}
