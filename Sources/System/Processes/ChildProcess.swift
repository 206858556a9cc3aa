internal import CLinux
package import Files
internal import Glibc

/// A process that this node started, known by its pidfd, so that its number can never mean another.
package struct ChildProcess {
    /// Readable once the process has ended.
    package let pidfd: FileDescriptor
    /// Its number, which means this process until `wait` has returned.
    package let pid: Int32

    /// What to start.
    package struct Request {
        /// Absolute path of the program, then its arguments.
        package var command: [String]
        package var environment: [String] = []
        package var directory: String
        package var standardInput: FileDescriptor
        package var standardOutput: FileDescriptor
        package var standardError: FileDescriptor
        /// Mounts that the process must not see; nil leaves it in our mount namespace.
        package var detachedMounts: [String]?
        /// `tasks` files of the v1 control groups in which the process starts; nil leaves it in ours.
        package var taskFiles: [String]?
        /// Directory of the v2 control group in which the process is born; nil leaves it in ours.
        package var group: FileDescriptor?
        /// A compiled program that runs in place of the file `command[0]`.
        package var executable: FileDescriptor?

        /// Asks for the program `command[0]`, an absolute path, with the other strings as its arguments.
        package init(
            command: [String], environment: [String] = [], directory: String, standardInput: FileDescriptor,
            standardOutput: FileDescriptor, standardError: FileDescriptor, detachedMounts: [String]? = nil,
            taskFiles: [String]? = nil, group: FileDescriptor? = nil
        ) {
            self.command = command
            self.environment = environment
            self.directory = directory
            self.standardInput = standardInput
            self.standardOutput = standardOutput
            self.standardError = standardError
            self.detachedMounts = detachedMounts
            self.taskFiles = taskFiles
            self.group = group
        }
    }

    /// Starts the program in a session of its own; it gets no descriptors but the three.
    package static func start(_ request: Request) throws(SystemError) -> ChildProcess {
        let strings = StringVector(request.command)
        let environment = StringVector(request.environment)
        let detached = request.detachedMounts.map(StringVector.init)
        let taskFiles = request.taskFiles.map(StringVector.init)
        var pidfd: Int32 = -1
        let program = request.command.first ?? ""
        let pid = strings.withPointers { arguments in
            environment.withPointers { variables in
                withPointers(of: detached) { mounts in
                    withPointers(of: taskFiles) { tasks in
                        (request.executable?.procPath ?? program).withCString { path in
                            request.directory.withCString { directory in
                                var raw = linux_spawn_request()
                                raw.path = path
                                raw.arguments = UnsafePointer(arguments)
                                raw.environment = UnsafePointer(variables)
                                raw.directory = directory
                                raw.standard = (
                                    request.standardInput.number, request.standardOutput.number,
                                    request.standardError.number
                                )
                                raw.detached_mounts = mounts
                                raw.task_files = tasks
                                raw.group = request.group?.number ?? -1
                                return linux_spawn(&raw, &pidfd)
                            }
                        }
                    }
                }
            }
        }
        guard pid > 0 else { throw SystemError("start", program, code: -pid) }
        return ChildProcess(pidfd: FileDescriptor(pidfd), pid: pid)
    }

    /// Waits until the process has ended and gives its exit code, or 128 + signal.
    package func wait() -> Int32 {
        var request = pollfd(fd: pidfd.number, events: Int16(POLLIN), revents: 0)
        while poll(&request, 1, -1) < 0, errno == EINTR {}
        return linux_reap(pidfd.number)
    }

    /// Whether `wait` would return at once.
    package var hasEnded: Bool {
        var request = pollfd(fd: pidfd.number, events: Int16(POLLIN), revents: 0)
        return poll(&request, 1, 0) > 0
    }

    /// Sends SIGKILL to the children of the process; only before `wait`.
    package func killChildren() {
        for other in (DirectoryListing.names("/proc") ?? []).compactMap({ Int32($0) }) {
            // "PID (NAME) STATE PARENT ...", and the name may have any character.
            let status = FileDescriptor.text(at: "/proc/\(other)/stat")?.utf8.split(separator: UInt8(ascii: ")")).last
            let parent = status?.split(separator: UInt8(ascii: " ")).dropFirst().first
            if parent?.elementsEqual("\(pid)".utf8) == true { _ = Glibc.kill(other, SIGKILL) }
        }
    }

    /// Sends SIGKILL; a process that has ended hears nothing.
    package func kill() { _ = linux_signal(pidfd.number, SIGKILL) }

    /// Sends SIGKILL to the process and to all that it started, but for those that left its session's first group.
    ///
    /// Only before `wait`: until then no other process can have its number.
    package func killGroup() { _ = Glibc.kill(-pid, SIGKILL) }

    private static func withPointers<Result>(
        of vector: StringVector?, _ body: (UnsafePointer<UnsafePointer<CChar>?>?) -> Result
    ) -> Result {
        guard let vector else { return body(nil) }
        return vector.withPointers { pointers in
            pointers.withMemoryRebound(to: UnsafePointer<CChar>?.self, capacity: vector.count + 1) { body($0) }
        }
    }
}

/// C strings in one array, NULL terminated, as execve takes them.
struct StringVector {
    private let bytes: [CChar]
    private let offsets: [Int]

    init(_ strings: [String]) {
        var bytes: [CChar] = []
        var offsets: [Int] = []
        for string in strings {
            offsets.append(bytes.count)
            bytes += string.utf8CString
        }
        self.bytes = bytes
        self.offsets = offsets
    }

    var count: Int { offsets.count }

    func withPointers<Result>(_ body: (UnsafeMutablePointer<UnsafeMutablePointer<CChar>?>) -> Result) -> Result {
        var copy = bytes + [0]
        return copy.withUnsafeMutableBufferPointer { buffer in
            var pointers = offsets.map { offset in buffer.baseAddress.map { $0 + offset } }
            pointers.append(nil)
            return pointers.withUnsafeMutableBufferPointer { list in
                // Never empty: the terminator is there.
                guard let base = list.baseAddress else { preconditionFailure("an array of \(list.count) has no base") }
                return body(base)
            }
        }
    }
}
