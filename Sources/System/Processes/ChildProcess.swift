internal import CLinux
package import Files
internal import Glibc

/// A process that this process started.
///
/// It is tracked by a pidfd, so signals cannot reach another process that reuses its PID.
package struct ChildProcess: Sendable {
    /// The time for a program that has little to do, or was killed, to exit on an overloaded machine.
    package static let exitTimeout = Duration.seconds(60)

    /// Readable once the process has exited.
    package let pidfd: FileDescriptor
    /// Refers to this process until `wait` has returned.
    package let pid: Int32
    /// Readable while a connect(2) waits for `answerConnect`; nil unless the process has `supervisesConnections`.
    let connections: FileDescriptor?

    /// Starts a program in a new session, with no descriptors except the three standard ones.
    ///
    /// - Parameters:
    ///   - command: The absolute path of the program, then its arguments.
    ///   - environment: All variables of the process, as `NAME=VALUE`.
    ///   - directory: The working directory.
    ///   - input: Standard input; nil is `/dev/null`.
    ///   - output: Standard output; nil is `/dev/null`.
    ///   - errors: Standard error; nil is `/dev/null`.
    ///   - detachedMounts: Mounts to hide from the process in a new mount namespace; nil keeps this one.
    ///   - taskFiles: The `tasks` files of the v1 cgroups in which the process starts.
    ///   - cgroup: The directory of the v2 cgroup in which the process starts.
    ///   - executable: A binary to run instead of the file `command[0]`.
    ///   - supervisesConnections: Whether each connect(2) of the process and its descendants needs `answerConnect`.
    /// - Throws: The error of the system call that failed, including execve(2).
    package init(
        _ command: [String], environment: [String] = [], directory: String = "/", input: FileDescriptor? = nil,
        output: FileDescriptor? = nil, errors: FileDescriptor? = nil, detachedMounts: [String]? = nil,
        taskFiles: [String]? = nil, cgroup: FileDescriptor? = nil, executable: FileDescriptor? = nil,
        supervisesConnections: Bool = false
    ) throws(SystemError) {
        func stream(_ given: FileDescriptor?, _ flags: Int32) throws(SystemError) -> FileDescriptor {
            if let given { given } else { try .open("/dev/null", flags) }
        }
        let streams = [try stream(input, O_RDONLY), try stream(output, O_WRONLY), try stream(errors, O_WRONLY)]
        let (program, strings) = (command.first ?? "", CStrings())
        defer { withExtendedLifetime((streams, strings, cgroup, executable)) {} }
        var request = linux_spawn_request(
            path: strings.copy(executable?.procPath ?? program), arguments: strings.array(command),
            environment: strings.array(environment), directory: strings.copy(directory),
            standard: (streams[0].number, streams[1].number, streams[2].number),
            detached_mounts: strings.array(detachedMounts), task_files: strings.array(taskFiles),
            group: cgroup?.number ?? -1)
        var descriptor: Int32 = -1
        var listener: Int32 = 0
        let pid =
            supervisesConnections
            ? linux_spawn_supervised(&request, &descriptor, &listener) : linux_spawn(&request, &descriptor)
        guard listener >= 0 else { throw SystemError("install a seccomp listener for", program, code: -listener) }
        guard pid > 0 else { throw SystemError("start", program, code: -pid) }
        self.pid = pid
        pidfd = FileDescriptor(descriptor)
        connections = supervisesConnections ? FileDescriptor(listener) : nil
    }

    /// Lets a waiting connect(2) continue if `allows` accepts its `sockaddr`, and otherwise fails it with EACCES.
    ///
    /// `allows` receives nil if the address cannot be read.
    func answerConnect(_ allows: (UnsafeRawPointer?) -> Bool) {
        var (id, destination) = (UInt64(0), sockaddr_storage())
        guard let connections, linux_receive_connect(connections.number, &id, &destination) == 0 else { return }
        let isKnown = Int32(destination.ss_family) != AF_MAX
        let isAllowed = withUnsafeBytes(of: destination) { allows(isKnown ? $0.baseAddress : nil) }
        linux_answer_connect(connections.number, id, isAllowed ? 0 : EACCES)
    }

    /// Whether `supervisesConnections` works here; it does not under another seccomp listener.
    package static var canSuperviseConnections: Bool { linux_can_supervise_connections() != 0 }

    /// Returns the path of the first executable file called `name` in `directories`.
    package static func findProgram(_ name: String, in directories: [some StringProtocol]) -> String? {
        directories.map { "\($0)/\(name)" }.first { access($0, X_OK) == 0 }
    }

    /// Waits until the process has exited; returns its exit code, or 128 + the signal that killed it.
    ///
    /// After `timeout`, it kills the process and its group. One that is stuck in the kernel is then left behind.
    @discardableResult
    package func wait(timeout: Duration = exitTimeout) -> Int32 {
        if !pidfd.waitUntilReadable(timeout: timeout) {
            killGroup()
            kill()
            guard pidfd.waitUntilReadable(timeout: Self.exitTimeout) else { return 128 + SIGKILL }
        }
        return linux_reap(pidfd.number)
    }

    /// Whether `wait` would return immediately.
    package var hasEnded: Bool { pidfd.isReadable() }

    /// Sends SIGKILL; does nothing if the process has exited.
    package func kill() { _ = linux_signal(pidfd.number, SIGKILL) }

    /// Sends SIGKILL to the process group of the process; must be called before `wait`.
    package func killGroup() { _ = Glibc.kill(-pid, SIGKILL) }

    /// Sends SIGKILL to the children of the process; must be called before `wait`.
    package func killChildren() {
        for other in (DirectoryListing.names("/proc") ?? []).compactMap({ Int32($0) }) where isParent(of: other) {
            _ = Glibc.kill(other, SIGKILL)
        }
    }

    /// A child of a `ChildProcess`, tracked by a pidfd.
    package struct Grandchild: Sendable {
        fileprivate let pidfd: FileDescriptor

        /// Sends a signal; does nothing if the process has exited.
        package func send(signal: Int32) { _ = linux_signal(pidfd.number, signal) }
    }

    /// Opens the process with this PID; returns nil unless it is a child of this process.
    package func child(_ child: Int32) -> Grandchild? {
        // Opened first: the PID could be reused after the check.
        guard let pidfd = try? FileDescriptor.checked(linux_open_process(child), "pidfd_open", ""), isParent(of: child)
        else { return nil }
        return Grandchild(pidfd: pidfd)
    }

    private func isParent(of other: Int32) -> Bool {
        // "PID (NAME) STATE PARENT ...", where the name may contain any character (proc_pid_stat(5)).
        let fields = FileDescriptor.text(at: "/proc/\(other)/stat")?.utf8.split(separator: UInt8(ascii: ")")).last
        return fields?.split(separator: UInt8(ascii: " ")).dropFirst().first?.elementsEqual("\(pid)".utf8) == true
    }
}

extension FileDescriptor {
    /// Creates an executable file in memory that cannot be modified (memfd_create(2)).
    package static func sealedExecutable(named name: String, _ bytes: [UInt8]) throws(SystemError) -> FileDescriptor {
        try checked(linux_sealed_program(name, bytes, bytes.count), "memfd_create", name)
    }

    /// Sets the window size of a terminal.
    package func resizeTerminal(rows: UInt16, columns: UInt16) throws(SystemError) {
        let code = linux_resize_terminal(number, rows, columns)
        guard code == 0 else { throw SystemError("resize the terminal", code: -code) }
    }
}
