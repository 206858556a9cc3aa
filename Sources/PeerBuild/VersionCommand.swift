internal import ArgumentParser

/// `peerbuild version`.
struct VersionCommand: ParsableCommand {
    static let configuration = CommandConfiguration(commandName: "version", abstract: "Show the version")

    func run() { Terminal.printResult("peerbuild \(PeerBuildCommand.version)") }
}
