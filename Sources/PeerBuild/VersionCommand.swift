internal import ArgumentParser
internal import CCommit

/// `peerbuild version`.
struct VersionCommand: ParsableCommand {
    static let configuration = CommandConfiguration(commandName: "version", abstract: "Show the version")

    /// Empty if the build did not know its commit.
    private static let commit = String(cString: peerbuild_commit())

    /// What a node tells its peers and clients: the commit follows a `+`, as build metadata does in SemVer.
    static let versionWithCommit = PeerBuildCommand.version + (commit.isEmpty ? "" : "+" + commit)

    func run() {
        let commit = Self.commit
        Terminal.printResult("peerbuild \(PeerBuildCommand.version)" + (commit.isEmpty ? "" : " (commit \(commit))"))
    }
}
