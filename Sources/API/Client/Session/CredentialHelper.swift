internal import Foundation

/// Runs a Docker credential helper.
///
/// This does not use `ChildProcess`, which starts a new session and needs Linux 5.11: a helper may prompt on the user's
/// terminal, and the client also runs on older kernels.
enum CredentialHelper {
    /// Runs `program get` from PATH with `input`, and collects its standard output.
    static func run(_ program: String, input: String) async throws -> (status: Int32, output: Data) {
        let process = Process()
        process.executableURL = URL(fileURLWithPath: "/usr/bin/env")
        process.arguments = [program, "get"]
        let standardOutput = Pipe()
        process.standardInput = try FileHandle.temporary(holding: Array(input.utf8))
        process.standardOutput = standardOutput
        process.standardError = FileHandle.nullDevice
        try process.run()
        let bytes = try standardOutput.fileHandleForReading.readToEnd() ?? Data()
        process.waitUntilExit()
        return (process.terminationStatus, bytes)
    }
}
