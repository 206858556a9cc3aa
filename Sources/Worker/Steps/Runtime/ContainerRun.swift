internal import Files
internal import FoundationEssentials
internal import Glibc
internal import Interfaces
internal import Isolation
internal import Processes

/// One run of a container by the OCI runtime.
///
/// The runtime is a single process (`crun run`) that creates, waits for and deletes the container. The methods block
/// their thread. The caller removes the cgroup of `placement`.
struct ContainerRun {
    var runtime: ContainerRuntime
    /// An in-memory copy that is executed instead of the runtime's file.
    var sealedRuntime: FileDescriptor?
    var stateDirectory: String
    var bundle: String
    var id: String
    var cgroup: Cgroup
    /// The cgroup in which the runtime starts; nil if the runtime creates one itself.
    var placement: StepCgroup?
    /// Mounts to hide from the runtime; nil if there are none.
    var hiddenMounts: [String]?
    /// What `run` mounts before it starts the runtime.
    var nestedMounts: NestedMounts
    /// Whether the container is in the node's PID namespace, so that its processes do not end with the first one.
    var sharesPIDNamespace = false
    /// See `OperationContext.failedRootCalls`.
    var failedRootCalls: FailedRootCalls?

    private static let pieceBytes = 64 << 10
    /// The most reads of a stream after the exit: more than a pipe holds, but a process elsewhere may keep writing.
    private static let restReadsMax = 1_024
    /// The interval between attempts to kill the processes of a cancelled step.
    static let killIntervalMilliseconds: Int32 = 10
    /// The number of attempts after which the runtime itself is killed.
    static let killAttemptsMax = 300
    private static let runtimeLogBytesMax = 1 << 20
    private static let environment = [StepEnvironment.defaultPath]

    /// Runs the container and returns the exit code of its process; `arguments` are for error messages.
    ///
    /// - Throws: `CancellationError`, `OperationError.notStarted`, or `OperationError.needsRoot` if the step was killed
    ///   for a call that a rootless node does not support.
    func run(
        _ arguments: [String], log sink: @escaping OperationContext.Log, monitor: ResourceMonitor,
        cancellation: CancellationSignal, sockets: [SSHSocket], agents: SSHForwarder
    ) throws -> Int32 {
        if cancellation.isRaised { throw CancellationError() }
        var log = StepLog(sink)
        defer { log.finish() }
        let output = try Pipe()
        let errors = try Pipe()
        let (process, watch) = try startWatched(output: output, errors: errors)
        let (code, unavailableReason) = pump(
            process, watch, [output.reading, errors.reading], log: &log, monitor: monitor, cancellation: cancellation,
            sockets: sockets, agents: agents)
        if cancellation.isRaised {
            cleanUp()
            throw CancellationError()
        }
        if let unavailableReason {
            cleanUp()
            throw OperationError.needsRoot(unavailableReason)
        }
        // A kill by the monitor is not a runtime error.
        if monitor.violation != nil { return ResourceMonitor.killedCode }
        guard code != 0, let reason = Self.runtimeError(in: logPath) else { return code }
        cleanUp()
        throw OperationError.notStarted(arguments: arguments, reason: reason)
    }

    private func startWatched(output: Pipe, errors: Pipe) throws -> (ChildProcess, PrivilegedCallMonitor?) {
        guard UserNamespace.current != nil || !nestedMounts.isEmpty else {
            return (try start(output: output, errors: errors), nil)
        }
        return try DisposableThread.run {
            try nestedMounts.attach()
            let watch = try UserNamespace.current.map { try PrivilegedCallMonitor(in: $0) }
            return (try start(output: output, errors: errors), watch)
        }
    }

    private func start(output: Pipe, errors: Pipe) throws(SystemError) -> ChildProcess {
        let command = ["run", "--bundle", bundle] + (sharesPIDNamespace ? ["--pid-file", pidPath] : [])
        let process = try launch(
            command + [id], log: logPath, input: nil, output: output.writing, errors: errors.writing)
        output.closeWriting()
        errors.closeWriting()
        return process
    }

    /// Returns an empty standard input whose mode and owner a container cannot change for the node.
    ///
    /// It is a null device if possible, because some programs read their input only if it is a pipe.
    private func emptyInput() throws(SystemError) -> FileDescriptor {
        let (path, nullDevice) = (bundle + "/null", dev_t(1 << 8 | 3))
        // On a rootless node, this thread has the filter of `PrivilegedCallMonitor`, so the call would never return.
        if UserNamespace.current == nil, mknod(path, S_IFCHR | 0o666, nullDevice) == 0 {
            defer { unlink(path) }
            chmod(path, 0o666)
            if let device = try? FileDescriptor.open(path, O_RDONLY) { return device }
        }
        // The owner of the host's device is not mapped in the user namespace of a rootless node.
        if let status = stat.of("/dev/null", followingLinks: true), status.st_uid != 0, UserNamespace.current != nil {
            return try FileDescriptor.open("/dev/null", O_RDONLY)
        }
        return try Pipe(blocksReads: true).reading
    }

    /// Starts the runtime with a subcommand, in the step's cgroup.
    func launch(
        _ command: [String], log: String, input: FileDescriptor?, output: FileDescriptor, errors: FileDescriptor
    ) throws(SystemError) -> ChildProcess {
        let options = placement == nil ? [] : ["--cgroup-manager", "disabled"]
        let input = if let input { input } else { try emptyInput() }
        return try ChildProcess(
            [runtime.path, "--root", stateDirectory, "--log", log, "--log-format", "json"] + options + command,
            environment: Self.environment, directory: bundle, input: input, output: output, errors: errors,
            detachedMounts: hiddenMounts, taskFiles: placement?.taskFiles, cgroup: placement?.group,
            executable: sealedRuntime)
    }

    private var logPath: String { "\(bundle)/runtime.log" }
    private var pidPath: String { "\(bundle)/main.pid" }

    /// Forwards output until the runtime has exited and the pipes are drained.
    ///
    /// Returns the exit code, and the reason if `watch` aborted the step.
    private func pump(
        _ process: ChildProcess, _ watch: PrivilegedCallMonitor?, _ streams: [FileDescriptor], log: inout StepLog,
        monitor: ResourceMonitor,
        cancellation: CancellationSignal, sockets: [SSHSocket], agents: SSHForwarder
    ) -> (code: Int32, unavailableReason: String?) {
        var piece = [UInt8](repeating: 0, count: Self.pieceBytes)
        let readable = Int16(POLLIN)
        var requests = streams.map { pollfd(fd: $0.number, events: readable, revents: 0) }
        requests.append(pollfd(fd: process.pidfd.number, events: readable, revents: 0))
        requests.append(pollfd(fd: cancellation.descriptor, events: readable, revents: 0))
        requests += sockets.map { pollfd(fd: $0.listener.number, events: readable, revents: 0) }
        requests.append(pollfd(fd: watch?.listener.descriptor.number ?? -1, events: readable, revents: 0))
        let watchIndex = requests.count - 1
        var unavailableReason: String?
        let processIndex = streams.count
        let cancelIndex = streams.count + 1
        var attempts = 0
        monitor.runtime = process.pid
        var background = sharesPIDNamespace ? BackgroundProcesses(pidPath: pidPath) : nil
        while true {
            let isCancelled = requests[cancelIndex].fd < 0
            let timeoutMilliseconds = isCancelled ? Self.killIntervalMilliseconds : monitor.waitMilliseconds
            let longest = background == nil ? Int32.max : BackgroundProcesses.intervalMilliseconds
            if poll(&requests, nfds_t(requests.count), min(timeoutMilliseconds, longest)) < 0 { continue }
            background?.killIfOrphaned(under: process)
            for index in streams.indices where requests[index].revents != 0 {
                if !forward(streams[index], index + 1, &piece, &log) { requests[index].fd = -1 }
            }
            for (index, socket) in sockets.enumerated() where requests[cancelIndex + 1 + index].revents != 0 {
                agents.accept(from: socket)
            }
            if requests[processIndex].revents != 0 { break }
            if requests[watchIndex].revents & readable != 0 {
                unavailableReason = watch?.unavailableReason(failedCalls: failedRootCalls) { reason in
                    log.write(2, Array("peerbuild: warning: \(reason); such calls fail\n".utf8)[...])
                }
            } else if requests[watchIndex].revents != 0 {
                requests[watchIndex].fd = -1
            }
            if unavailableReason != nil { requests[watchIndex].fd = -1 }
            if !isCancelled, requests[cancelIndex].revents != 0 || unavailableReason != nil || monitor.check() {
                requests[cancelIndex].fd = -1
            }
            if requests[cancelIndex].fd < 0 {
                cgroup.killAll(startedBy: process)
                attempts += 1
                if attempts == Self.killAttemptsMax {
                    process.killGroup()
                    process.kill()
                }
            }
        }
        // The container has exited, but its last output is still in the pipes.
        for index in streams.indices where requests[index].fd >= 0 {
            var rest = Self.restReadsMax
            while rest > 0, streams[index].isReadable(), forward(streams[index], index + 1, &piece, &log) { rest -= 1 }
        }
        monitor.runtimeExited()
        return (process.wait(), unavailableReason)
    }

    /// Forwards one chunk; returns false at end of file.
    private func forward(_ source: FileDescriptor, _ stream: Int, _ piece: inout [UInt8], _ log: inout StepLog) -> Bool
    {
        let count = read(source.number, &piece, piece.count)
        if count < 0 { return errno == EINTR || errno == EAGAIN }
        log.write(stream, piece[..<count])
        return count > 0
    }

    /// Returns the last error in the runtime's log; nil means that the exit code came from the container's process.
    static func runtimeError(in log: String) -> String? {
        guard let file = try? FileDescriptor.open(log, O_RDONLY | O_NOFOLLOW) else { return nil }
        let content = try? file.readAll(bytesMax: runtimeLogBytesMax, name: log)
        let lines = String(decoding: content ?? [], as: UTF8.self).split(separator: "\n")
        guard let line = lines.last(where: { $0.contains("\"level\":\"error\"") }) else { return nil }
        struct Entry: Decodable { let msg: String }
        return (try? JSONDecoder().decode(Entry.self, from: Data(line.utf8)))?.msg ?? String(line)
    }

    /// Removes the processes, cgroup and state that a killed or failed runtime may have left.
    func cleanUp() {
        cgroup.destroy(rounds: Self.killAttemptsMax)
        guard access("\(stateDirectory)/\(id)", F_OK) == 0 else { return }
        let deletion = try? ChildProcess(
            [runtime.path, "--root", stateDirectory, "delete", "--force", id], environment: Self.environment,
            directory: bundle, detachedMounts: hiddenMounts)
        deletion?.wait()
        cgroup.destroy(rounds: Self.killAttemptsMax)
    }
}
