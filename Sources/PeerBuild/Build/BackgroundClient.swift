internal import ArgumentParser
internal import Client
internal import Foundation
internal import Glibc

/// Implements `--detach`: reruns the command in its own session, and that process remains the build's client.
///
/// The background process provides secrets, SSH agents, credentials and output destinations for the whole build, so no
/// node stores them. It also handles failover. It shares the command's standard input and standard error until the
/// context is uploaded. Then it writes the build's reference to a pipe, and the command exits. `peerbuild connect` starts
/// its proxy in the same way.
enum BackgroundClient {
    /// Set in the environment of the background process.
    private static let variable = "PEERBUILD_BACKGROUND_CLIENT"
    /// `POSIX_SPAWN_SETSID`, which is declared only with `_GNU_SOURCE`.
    private static let newSession: Int16 = 0x80

    /// Whether this is the background process.
    static var isThisProcess: Bool { ProcessInfo.processInfo.environment[variable] != nil }

    /// Rejects flags that need the command to wait for the build.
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

    /// Starts the background process and waits until it detaches or exits.
    ///
    /// - Returns: the build's reference.
    /// - Throws: the `ExitCode` of a process that exited early. It has already printed its error.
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

    /// Sends the reference to the foreground command and closes the shared streams, so that no pipe waits for the
    /// build.
    static func detach(_ reference: String) {
        try? FileHandle.standardOutput.write(contentsOf: Data(reference.utf8))
        let nothing = open("/dev/null", O_RDWR | O_CLOEXEC)
        if !isNamed(STDIN_FILENO) { dup2(nothing, STDIN_FILENO) }
        for stream in [STDERR_FILENO, STDOUT_FILENO] { dup2(nothing, stream) }
        close(nothing)
    }

    /// Whether a flag refers to the descriptor by path, as `--secret src=<(…)` does.
    ///
    /// The build reads such a descriptor later.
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
        // The caller's locks and pipes must not stay open for the whole build.
        for name in try FileManager.default.contentsOfDirectory(atPath: "/proc/self/fd") {
            guard let number = Int32(name), number > STDERR_FILENO, !isNamed(number) else { continue }
            posix_spawn_file_actions_addclose(&actions, number)
        }
        // This thread blocks signals that the child has to receive.
        var blocked = sigset_t()
        sigemptyset(&blocked)
        posix_spawnattr_setsigmask(&attributes, &blocked)
        posix_spawnattr_setflags(&attributes, newSession | Int16(POSIX_SPAWN_SETSIGMASK))
        var process: pid_t = 0
        let program = try FileManager.default.destinationOfSymbolicLink(atPath: "/proc/self/exe")
        let code = posix_spawn(&process, program, &actions, &attributes, arguments + [nil], variables + [nil])
        guard code == 0 else {
            throw CommandError("\(program) cannot be started in the background: \(String(cString: strerror(code)))")
        }
        return process
    }
}
