internal import Foundation
internal import Processes
internal import Tasks

/// Runs the `credential_process` of a profile.
///
/// Errors name neither the command nor its output, which may hold secrets and would reach clients.
enum AWSCredentialProcess {
    /// As in the AWS SDK for Go.
    static let timeout: Duration = .seconds(60)
    /// A session token has a few kilobytes.
    private static let outputBytesMax: Int = 64 << 10

    /// Returns the standard output of a shell command; its standard error is the node's.
    static func output(of command: String, timeout: Duration = timeout) async throws -> String {
        let (end, output): (SupervisedProgram.End, [UInt8]) = try await BlockingThread.run {
            try SupervisedProgram.run(
                ["/bin/sh", "-c", command], environment: ProcessInfo.processInfo.environment.map { "\($0)=\($1)" },
                directory: FileManager.default.currentDirectoryPath,
                limits: .init(timeout: timeout, idleTimeout: timeout, outputBytesMax: outputBytesMax),
                cancellation: CancellationSignal()
            ) { try? FileHandle.standardError.write(contentsOf: $0) }
        }
        switch end {
        case .exited(0): return String(decoding: output, as: UTF8.self)
        case .exited(let code):
            throw AWSCredentialError("credential_process exited with \(code); see the node's output")
        case .outputTooLarge: throw AWSCredentialError("credential_process printed too much")
        case .timedOut, .idleTimedOut, .cancelled: throw AWSCredentialError("credential_process timed out")
        }
    }
}
