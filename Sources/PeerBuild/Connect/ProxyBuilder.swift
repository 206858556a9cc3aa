internal import Client
internal import ControlAPI
internal import Files
internal import Foundation
internal import Interfaces
internal import Rootless
internal import Tasks

/// The private socket of a background proxy, and the buildx builder that names it.
///
/// A proxy runs for as long as the path leads to its own socket, so no process ID is stored.
struct ProxyBuilder: Sendable {
    private static let standardName = "peerbuild-connect"
    private static let buildxTimeout = Duration.seconds(60)
    /// The ways to start buildx, in the order in which they are tried.
    private static let programs = [["docker", "buildx"], ["docker-buildx"], ["buildx"]]

    let name: String
    /// Only this user can enter it.
    let directory: String

    private var path: String { "\(directory)/\(name).sock" }
    private var logPath: String { "\(directory)/\(name).log" }
    var address: String { "unix://" + path }

    init(name: String) throws {
        guard let socket = UserDirectories(environment: ProcessInfo.processInfo.environment)?.socket else {
            throw CommandError(
                "the proxy needs a directory for its socket; set $HOME or $XDG_RUNTIME_DIR, or use --listen")
        }
        // The address becomes a line of $GITHUB_ENV.
        guard Terminal.escaped(socket + name) == socket + name else {
            throw CommandError(
                usage: "the socket path or builder name \"\(Terminal.escaped(socket + " " + name))\" has a control "
                    + "character; correct --name, $XDG_RUNTIME_DIR or $HOME")
        }
        self.name = name
        directory = URL(filePath: socket).deletingLastPathComponent().path + "/connect"
        try? FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        guard chmod(directory, 0o700) == 0 else {
            throw CommandError(
                "cannot use \(directory): \(String(cString: strerror(errno))); set $XDG_RUNTIME_DIR, or use --listen")
        }
    }

    /// Returns the name of a builder that the user has not named.
    ///
    /// Concurrent jobs of one user may have the same parent, and other identities. So in CI, a command has a builder of its
    /// own, unless the job has the variable of an earlier one.
    static func defaultName(isInCI: Bool) -> String {
        guard isInCI else { return standardName }
        let earlier = ProcessInfo.processInfo.environment["BUILDX_BUILDER"] ?? ""
        if earlier.wholeMatch(of: /peerbuild-connect-[0-9]+-[0-9]+/) != nil { return earlier }
        let command = BackgroundClient.isThisProcess ? getppid() : getpid()
        return "\(standardName)-\(command)-\(CIJob.status(of: command)?.startTime ?? "0")"
    }

    /// Whether an address is the socket of some background proxy.
    static func isProxy(_ address: String) -> Bool { address.contains(/^unix:.*\/peerbuild\/connect\/[^\/]+\.sock$/) }

    /// Identifies the socket at the path; nil if there is none.
    var inode: ino_t? { stat.of(path)?.st_ino }

    /// Takes the path over from any earlier proxy, and returns the descriptor and the `inode` of the new socket.
    func listen() throws -> (descriptor: Int32, inode: ino_t?) {
        unlink(path)
        do { return (try ListeningSocket.open(.unix(path: path)).descriptor, inode) } catch {
            throw CommandError("\(error); set $XDG_RUNTIME_DIR to another directory")
        }
    }

    /// Creates or updates the builder, and selects it; returns false if buildx is not installed.
    func select() async throws -> Bool {
        try await buildx(["create", "--use", "--name", name, "--node", name, "--driver", "remote", address])
    }

    /// Removes the builder for `--stop`, unless another command has made it.
    func stop() async throws {
        // A reboot removes the socket.
        guard inode != nil || name == Self.standardName else {
            return Terminal.printError("Found no proxy named \(name); give its name in --name or $BUILDX_BUILDER.")
        }
        try await remove()
        Terminal.printError(
            "Removed the builder \(name). Unset $BUILDX_BUILDER and $BUILDKIT_HOST if you have set them.")
    }

    /// Removes the builder and the socket, if they exist.
    func remove() async throws {
        _ = try? await buildx(["rm", name])
        for file in [path, logPath] { unlink(file) }
        let store = ContextStore()
        if (try? store.read(name))?.addresses == [address] { try? store.remove(name) }
    }

    private func buildx(_ arguments: [String]) async throws -> Bool {
        try await BlockingThread.run {
            func run(_ command: [String]) throws -> (status: Int32, output: String) {
                try ClientProgram.run(command, timeout: Self.buildxTimeout)
            }
            guard let program = try Self.programs.first(where: { try run($0 + ["version"]).status == 0 }) else {
                return false
            }
            let (status, output) = try run(program + arguments)
            guard status != 0 else { return true }
            throw CommandError(
                "`\((program + arguments).joined(separator: " "))` failed: "
                    + "\(output); choose another --name")
        }
    }

    /// Prints the variables that select the proxy, and passes them to the later steps of a job on GitHub Actions.
    func export(isSelected: Bool) throws {
        let variables = [("BUILDKIT_HOST", address)] + (isSelected ? [("BUILDX_BUILDER", name)] : [])
        for (name, value) in variables { Terminal.printResult("export \(name)=\(value.shellQuoted)") }
        if let file = ProcessInfo.processInfo.environment["GITHUB_ENV"].flatMap(FileHandle.init(forWritingAtPath:)) {
            try file.seekToEnd()
            try file.write(contentsOf: Data(variables.map { "\($0)=\($1)\n" }.joined().utf8))
        }
        Terminal.printError(
            isSelected
                ? "Connected. buildx now uses the builder \(name)."
                : "Connected. Found no buildx; other clients need the variable above.")
    }

    /// Sends standard error to a file beside the socket, which starts empty.
    func redirectErrorsToLog() {
        let log = open(logPath, O_WRONLY | O_CREAT | O_TRUNC | O_APPEND | O_CLOEXEC, 0o600)
        guard log >= 0 else { return }
        dup2(log, STDERR_FILENO)
        close(log)
    }
}
