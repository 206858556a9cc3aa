internal import Foundation
internal import Glibc
internal import Tasks

/// Runs the `credential_process` of a profile.
///
/// Errors name neither the command nor its output, which may hold secrets and would reach clients.
enum AWSCredentialProcess {
    /// As in the AWS SDK for Go.
    static let timeout: Duration = .seconds(60)
    /// A session token has a few kilobytes.
    private static let outputBytesMax: Int = 64 << 10
    /// Appends the exit code to the output, because `Process` notices an exit only once all descendants have ended.
    private static let script: String = #"/bin/sh -c "$1"; printf '\n%d' $?"#

    /// Returns the standard output of a shell command; its standard error is the node's.
    static func output(of command: String, timeout: Duration = timeout) async throws -> String {
        let text: String = try await BlockingThread.run { try run(command, until: .now + timeout) }
        let code: Substring = text.split(whereSeparator: \.isNewline).last ?? ""
        guard code == "0" else {
            throw AWSCredentialError("credential_process exited with \(Int(code) ?? -1); see the node's output")
        }
        return String(text.dropLast(code.count))
    }

    private static func run(_ command: String, until deadline: ContinuousClock.Instant) throws -> String {
        let process: Process = Process()
        let pipe: Pipe = Pipe()
        process.executableURL = URL(fileURLWithPath: "/bin/sh")
        process.arguments = ["-c", script, "sh", command]
        process.standardInput = FileHandle.nullDevice
        process.standardOutput = pipe
        do { try process.run() } catch { throw AWSCredentialError("cannot start credential_process: \(error)") }
        var output: Data = Data()
        var event: pollfd = pollfd(fd: pipe.fileHandleForReading.fileDescriptor, events: Int16(POLLIN), revents: 0)
        while output.count <= outputBytesMax, ContinuousClock.now < deadline {
            guard poll(&event, 1, 100) > 0 else { continue }
            let piece: Data = pipe.fileHandleForReading.availableData
            guard !piece.isEmpty else { return String(decoding: output, as: UTF8.self) }
            output += piece
        }
        // The process leads its own group.
        if process.isRunning { kill(-process.processIdentifier, SIGKILL) }
        throw AWSCredentialError(
            "credential_process \(output.count > outputBytesMax ? "printed too much" : "timed out")")
    }
}
