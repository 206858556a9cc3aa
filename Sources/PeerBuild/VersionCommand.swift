internal import ArgumentParser
internal import CCommit

/// `peerbuild version`.
struct VersionCommand: ParsableCommand {
    static let configuration = CommandConfiguration(commandName: "version", abstract: "Show the version")

    func run() {
        let commit = String(cString: peerbuild_commit())
        Terminal.printResult("peerbuild \(PeerBuildCommand.version)" + (commit.isEmpty ? "" : " (commit \(commit))"))
    }
}
