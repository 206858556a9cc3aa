internal import ArgumentParser
internal import Daemon
internal import Foundation

/// `peerbuild resume`.
struct ResumeCommand: AsyncParsableCommand {
    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "resume", abstract: "Let a restarted node serve clients without its former members",
        discussion: """
            A node with client certificates that restarts waits for a former member or the cache bucket, because it may \
            have missed revocations. If they are gone for good, run this command on the node's machine, as the node's \
            user. Then repeat the revocations that were made while the node was down.
            """)

    /// A waiting node looks for the request ten times a second.
    private static let timeout: Duration = .seconds(5)
    private static let pollInterval: Duration = .milliseconds(50)

    @Option(help: "Root directory of the node (default: that of `peerbuild node`)") var root: String?

    func run() async throws {
        let directory: String = root ?? LoadedConfiguration.defaultRoot
        let path: String = "\(directory)/\(Node.resumeFile)"
        let descriptor: Int32 = open(path, O_WRONLY | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0o600)
        guard descriptor >= 0 else {
            let reason: String = String(cString: strerror(errno))
            throw CommandError("cannot create \(path): \(reason); name the node's --root, and run this as its user")
        }
        close(descriptor)
        let deadline: ContinuousClock.Instant = .now + Self.timeout
        while access(path, F_OK) == 0, .now < deadline { try await Task.sleep(for: Self.pollInterval) }
        guard unlink(path) != 0 else {
            throw CommandError(
                "no node waits in \(directory); name the --root of the running node that reports the wait")
        }
        Terminal.printError("The node has resumed. `peerbuild cert revoke --list` shows the revocations that it has.")
    }
}
