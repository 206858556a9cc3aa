internal import ArgumentParser
internal import Client
internal import Foundation
internal import Glibc

/// `--detach`: the command runs once more in a session of its own, and that process stays the build's client.
///
/// So the build has secrets, agents, logins and a place for its outputs as long as it runs, no node keeps any of them, and
/// somebody is there to take the build to the next node. The process has the command's standard input and standard error until
/// the node has the files. Then it writes the build's reference to a pipe, which ends the command.
enum BackgroundClient {
    /// Set in the environment of the process in the background.
    private static let variable = "PEERBUILD_BACKGROUND_CLIENT"
    /// `POSIX_SPAWN_SETSID`, which only `_GNU_SOURCE` shows.
    private static let newSession: Int16 = 0x80

    /// Whether this process is the one in the background.
    static var isThisProcess: Bool { ProcessInfo.processInfo.environment[variable] != nil }

    /// Refuses what only a command that waits for the build can give.
    static func check(_ options: BuildFlags) throws {
        let late = [
            ("--check or --call", try options.frontendCall != nil), ("--iidfile", options.imageIDFile != nil),
            ("--metadata-file", options.metadataFile != nil),
        ]
        if let (flag, _) = late.first(where: \.1) {
            throw ValidationError(
                "--detach cannot be used with \(flag), which needs the build's result "
                    + "(`peerbuild attach` prints the digest of an image)")
        }
        let streams = [.standardOutput] + paths(of: STDOUT_FILENO).map(SolveOptions.Target.file)
        if try OutputFlags(options).exporters.contains(where: { streams.contains($0.target) }) {
            throw ValidationError("--detach cannot write an --output to standard output; add dest=FILE")
        }
    }

    /// Starts the process and waits until it has left or ended.
    ///
    /// - Returns: the build's reference.
    /// - Throws: `ExitCode` of a process that ended before; it has said why.
    static func start() throws -> String {
        let pipe = Pipe()
        let process = try spawn(output: pipe.fileHandleForWriting.fileDescriptor)
        let interrupts = Interrupts { kill(process, SIGTERM) }
        try pipe.fileHandleForWriting.close()
        let reference = try pipe.fileHandleForReading.readToEnd() ?? Data()
        interrupts.stop()
        guard reference.isEmpty else { return String(decoding: reference, as: UTF8.self) }
        var status: Int32 = 0
        while waitpid(process, &status, 0) < 0, errno == EINTR {}
        let (signal, code) = (status & 0x7F, status >> 8 & 0xFF)
        throw ExitCode(signal != 0 ? 128 + signal : max(code, ExitStatus.failed))
    }

    /// In the background: gives the reference to the command, and lets go of its streams, so that no pipe waits for the build.
    static func detach(_ reference: String) {
        try? FileHandle.standardOutput.write(contentsOf: Data(reference.utf8))
        let nothing = open("/dev/null", O_RDWR | O_CLOEXEC)
        if !isNamed(STDIN_FILENO) { dup2(nothing, STDIN_FILENO) }
        for stream in [STDERR_FILENO, STDOUT_FILENO] { dup2(nothing, stream) }
        close(nothing)
    }

    /// Whether a flag names the descriptor as a file, as `--secret src=<(…)` does: the build reads it later.
    private static func isNamed(_ descriptor: Int32) -> Bool {
        let fields = CommandLine.arguments.flatMap { $0.split { $0 == "," || $0 == "=" } }
        return paths(of: descriptor).contains { fields.contains($0[...]) }
    }

    private static func paths(of descriptor: Int32) -> [String] {
        let name = [STDIN_FILENO: "/dev/stdin", STDOUT_FILENO: "/dev/stdout"][descriptor]
        return ["/dev/fd/\(descriptor)", "/proc/self/fd/\(descriptor)", name].compactMap(\.self)
    }

    private static func spawn(output: Int32) throws -> pid_t {
        var (actions, attributes) = (posix_spawn_file_actions_t(), posix_spawnattr_t())
        posix_spawn_file_actions_init(&actions)
        posix_spawnattr_init(&attributes)
        let environment = ProcessInfo.processInfo.environment.map { "\($0)=\($1)" } + ["\(variable)=1"]
        let (arguments, variables) = (CommandLine.arguments.map { strdup($0) }, environment.map { strdup($0) })
        defer {
            posix_spawn_file_actions_destroy(&actions)
            posix_spawnattr_destroy(&attributes)
            for text in arguments + variables { free(text) }
        }
        posix_spawn_file_actions_adddup2(&actions, output, STDOUT_FILENO)
        // Locks and pipes of the caller must not last as long as the build.
        for name in try FileManager.default.contentsOfDirectory(atPath: "/proc/self/fd") {
            guard let number = Int32(name), number > STDERR_FILENO, !isNamed(number) else { continue }
            posix_spawn_file_actions_addclose(&actions, number)
        }
        // This thread blocks the signals that the process has to hear.
        var blocked = sigset_t()
        sigemptyset(&blocked)
        posix_spawnattr_setsigmask(&attributes, &blocked)
        posix_spawnattr_setflags(&attributes, newSession | Int16(POSIX_SPAWN_SETSIGMASK))
        var process: pid_t = 0
        let program = try FileManager.default.destinationOfSymbolicLink(atPath: "/proc/self/exe")
        let code = posix_spawn(&process, program, &actions, &attributes, arguments + [nil], variables + [nil])
        guard code == 0 else {
            throw BuildPlanError("--detach: \(program) cannot be started: \(String(cString: strerror(code)))")
        }
        return process
    }
}
