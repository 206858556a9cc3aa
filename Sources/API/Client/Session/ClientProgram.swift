package import Foundation
internal import Glibc

/// A program that the client runs, such as a credential helper or `docker`; the methods block their thread.
///
/// This does not use `ChildProcess`, which starts a new session and needs Linux 5.11: a program may prompt on the user's
/// terminal, and the client also runs on older kernels.
package final class ClientProgram: Sendable {
    /// The program exceeded a limit, and was killed.
    package enum Failure: Error, Hashable, CustomStringConvertible {
        case timedOut(Duration)
        case outputTooLarge

        package var description: String {
            switch self {
            case .timedOut(let timeout): "timed out after \(timeout.components.seconds) s"
            case .outputTooLarge: "printed more than \(outputBytesMax) bytes"
            }
        }
    }

    /// The layers of 500 images take less than a third of this.
    private static let outputBytesMax = 16 << 20
    /// The time between checks for the exit.
    private static let exitIntervalMilliseconds: Int32 = 5

    private let process = Process()
    private let input = Pipe()
    private let output = Pipe()
    private let timeout: Duration

    /// Starts a program from `PATH`, with a pipe as its standard input.
    ///
    /// - Parameters:
    ///   - command: The name of the program, then its arguments.
    ///   - text: The start of the input, of which a pipe must hold all: 64 KiB.
    ///   - timeout: The limit for each call of `write`, `readOutput` and `wait`.
    ///   - log: Receives all output. Without it, `readOutput` returns standard output, and errors are discarded.
    /// - Throws: the error of Foundation's `Process`. A program that is not installed exits with 127.
    package init(_ command: [String], input text: String = "", timeout: Duration, log: FileHandle? = nil) throws {
        self.timeout = timeout
        process.executableURL = URL(fileURLWithPath: "/usr/bin/env")
        process.arguments = command
        process.standardInput = input
        process.standardError = log ?? FileHandle.nullDevice
        if let log { process.standardOutput = log } else { process.standardOutput = output }
        _ = fcntl(input.fileHandleForWriting.fileDescriptor, F_SETFL, O_NONBLOCK)
        // Written before the start, because a program that exits without reading would raise SIGPIPE.
        try input.fileHandleForWriting.write(contentsOf: Data(text.utf8))
        try process.run()
    }

    deinit { kill() }

    /// Runs a program that prints little, and returns its exit code and, if it has failed, all that it has printed.
    package static func run(_ command: [String], timeout: Duration) throws -> (status: Int32, output: String) {
        let pipe: Pipe = Pipe()
        let status: Int32 = try ClientProgram(command, timeout: timeout, log: pipe.fileHandleForWriting).wait()
        try? pipe.fileHandleForWriting.close()
        guard status != 0 else { return (0, "") }
        let output: String = String(decoding: pipe.fileHandleForReading.availableData, as: UTF8.self)
        return (status, output.trimmingCharacters(in: .whitespacesAndNewlines))
    }

    /// Sends SIGKILL to the program and its process group, unless it has exited.
    package func kill() {
        guard exitCode == nil else { return }
        Glibc.kill(-process.processIdentifier, SIGKILL)
        Glibc.kill(process.processIdentifier, SIGKILL)
    }

    /// Writes to the program's standard input.
    ///
    /// - Throws: `Failure.timedOut`, or a `POSIXError` if the program has closed its input.
    func write(_ data: Data) throws {
        let deadline = ContinuousClock.now + timeout
        var rest = data
        while !rest.isEmpty {
            let number = try ready(input.fileHandleForWriting, for: POLLOUT, until: deadline)
            let count = rest.withUnsafeBytes { Glibc.write(number, $0.baseAddress, $0.count) }
            guard count >= 0 || errno == EAGAIN || errno == EINTR else { throw POSIXError(.EPIPE) }
            rest = rest.dropFirst(max(0, count))
        }
    }

    /// Reads standard output until the program closes it.
    package func readOutput() throws(Failure) -> String {
        let deadline = ContinuousClock.now + timeout
        var bytes: [UInt8] = []
        var piece = [UInt8](repeating: 0, count: 64 << 10)
        while bytes.count <= Self.outputBytesMax {
            let count = read(try ready(output.fileHandleForReading, for: POLLIN, until: deadline), &piece, piece.count)
            if count < 0, errno == EINTR { continue }
            guard count > 0 else { return String(decoding: bytes, as: UTF8.self) }
            bytes += piece[..<count]
        }
        kill()
        throw .outputTooLarge
    }

    /// Ends the input, waits for the program to exit, and returns its exit code.
    package func wait() throws(Failure) -> Int32 {
        try? input.fileHandleForWriting.close()
        let deadline = ContinuousClock.now + timeout
        while ContinuousClock.now < deadline {
            if let exitCode { return exitCode }
            poll(nil, 0, Self.exitIntervalMilliseconds)
        }
        kill()
        throw .timedOut(timeout)
    }

    /// The exit code, or the signal that killed the program; nil while it runs.
    ///
    /// `Process` of Swift 6.3 notices an exit only once all descendants have ended, such as a helper's agent.
    private var exitCode: Int32? {
        guard process.isRunning else { return process.processIdentifier > 0 ? process.terminationStatus : 127 }
        var info = siginfo_t()
        let result = waitid(P_PID, id_t(process.processIdentifier), &info, WEXITED | WNOHANG | WNOWAIT)
        return result == 0 && info.si_signo == SIGCHLD ? info._sifields._sigchld.si_status : nil
    }

    /// Ends the input, and returns the program's standard output and exit code.
    func finish() throws(Failure) -> (output: String, status: Int32) {
        try? input.fileHandleForWriting.close()
        return (try readOutput(), try wait())
    }

    /// Returns the descriptor of a pipe once it has the poll(2) event.
    private func ready(
        _ pipe: FileHandle, for event: Int32, until deadline: ContinuousClock.Instant
    ) throws(Failure) -> Int32 {
        var request = pollfd(fd: pipe.fileDescriptor, events: Int16(event), revents: 0)
        while case let left = deadline - .now, left > .zero {
            if poll(&request, 1, Int32(left / .milliseconds(1)) + 1) > 0 { return request.fd }
        }
        kill()
        throw .timedOut(timeout)
    }
}
