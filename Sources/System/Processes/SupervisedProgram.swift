package import Files
internal import Glibc

/// Runs a program to completion, and kills it on a timeout or if its output is too large.
package enum SupervisedProgram {
    /// The outcome of a run.
    package enum End: Sendable, Hashable {
        /// The exit code, or 128 + signal.
        case exited(Int32)
        /// The program ran longer than `Limits.timeout`.
        case timedOut
        /// The program wrote nothing for `Limits.idleTimeout`.
        case idleTimedOut
        /// The standard output exceeded `Limits.outputBytesMax`.
        case outputTooLarge
        case cancelled
    }

    /// Bounds the memory of a program and its descendants.
    package struct MemoryLimit: Sendable {
        /// The heap and stacks of each process (RLIMIT_DATA); files that it maps for reading do not count.
        package var bytes: Int64
        /// The cgroup in which the program starts, as for `ChildProcess`.
        package var taskFiles: [String]?
        package var cgroup: FileDescriptor?

        package init(bytes: Int64, taskFiles: [String]? = nil, cgroup: FileDescriptor? = nil) {
            self.bytes = bytes
            self.taskFiles = taskFiles
            self.cgroup = cgroup
        }
    }

    package struct Limits: Sendable {
        package var timeout: Duration
        package var idleTimeout: Duration
        package var outputBytesMax: Int

        package init(timeout: Duration, idleTimeout: Duration, outputBytesMax: Int) {
            self.timeout = timeout
            self.idleTimeout = idleTimeout
            self.outputBytesMax = outputBytesMax
        }
    }

    private static let pieceBytes = 64 << 10

    /// Runs the program, blocks until it has exited, and kills its process group.
    ///
    /// `command` starts with an absolute path. Standard input is `input` or `/dev/null`. `onErrorOutput` receives
    /// standard error in chunks. `allowsConnection` decides on the `sockaddr` of each connect(2) of the program and its
    /// descendants, which is nil if it cannot be read.
    package static func run(
        _ command: [String], environment: [String], directory: String, limits: Limits,
        memory: MemoryLimit? = nil, input: FileDescriptor? = nil, cancellation: CancellationSignal,
        allowsConnection: (@Sendable (UnsafeRawPointer?) -> Bool)? = nil, onErrorOutput: (ArraySlice<UInt8>) -> Void
    ) throws(SystemError) -> (end: End, output: [UInt8]) {
        if cancellation.isRaised { return (.cancelled, []) }
        let (output, errors) = (try Pipe(), try Pipe())
        // This fails only if the limit is lower already.
        let shell = memory.map { ["/bin/sh", "-c", "ulimit -d \($0.bytes >> 10) 2>/dev/null; exec \"$0\" \"$@\""] }
        let process = try ChildProcess(
            (shell ?? []) + command, environment: environment, directory: directory, input: input,
            output: output.writing,
            errors: errors.writing, taskFiles: memory?.taskFiles, cgroup: memory?.cgroup,
            supervisesConnections: allowsConnection != nil)
        output.closeWriting()
        errors.closeWriting()
        var printed: [UInt8] = []
        let streams = [output.reading, errors.reading]
        let early = follow(process, streams, limits, cancellation, allowsConnection) { stream, piece in
            if stream == 0 { printed += piece } else { onErrorOutput(piece) }
            return printed.count <= limits.outputBytesMax
        }
        // Also kill background processes, which nothing else would stop.
        process.killGroup()
        let code = process.wait()
        return (early ?? .exited(code), printed)
    }

    /// Reads both streams until the program exits; returns a reason if it must be killed first.
    private static func follow(
        _ process: ChildProcess, _ streams: [FileDescriptor], _ limits: Limits, _ cancellation: CancellationSignal,
        _ allowsConnection: (@Sendable (UnsafeRawPointer?) -> Bool)?, _ take: (Int, ArraySlice<UInt8>) -> Bool
    ) -> End? {
        let clock = ContinuousClock()
        let deadline = clock.now + limits.timeout
        var idleDeadline = clock.now + limits.idleTimeout
        var piece = [UInt8](repeating: 0, count: Self.pieceBytes)
        var requests = (streams + [process.pidfd]).map { pollfd(fd: $0.number, events: Int16(POLLIN), revents: 0) }
        requests.append(pollfd(fd: cancellation.descriptor, events: Int16(POLLIN), revents: 0))
        requests.append(pollfd(fd: process.connections?.number ?? -1, events: Int16(POLLIN), revents: 0))
        while true {
            let now = clock.now
            if now >= deadline { return .timedOut }
            if now >= idleDeadline { return .idleTimedOut }
            let left = (min(deadline, idleDeadline) - now).components
            let milliseconds = left.seconds * 1000 + left.attoseconds / 1_000_000_000_000_000 + 1
            guard poll(&requests, nfds_t(requests.count), Int32(clamping: milliseconds)) > 0 else { continue }
            if requests[3].revents != 0 { return .cancelled }
            if let allowsConnection, requests[4].revents & Int16(POLLIN) != 0 {
                process.answerConnect(allowsConnection)
            } else if requests[4].revents & Int16(POLLHUP) != 0 {
                requests[4].fd = -1
            }
            for index in streams.indices where requests[index].revents != 0 {
                idleDeadline = clock.now + limits.idleTimeout
                let count = read(streams[index].number, &piece, piece.count)
                if count > 0 {
                    guard take(index, piece[..<count]) else { return .outputTooLarge }
                } else if count == 0 || errno != EINTR && errno != EAGAIN {
                    requests[index].fd = -1
                }
            }
            // The program has exited and its output is drained; do not wait for its background processes.
            if requests[2].revents != 0, requests[0].revents == 0, requests[1].revents == 0 { return nil }
        }
    }
}
