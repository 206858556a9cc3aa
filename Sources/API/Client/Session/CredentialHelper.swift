internal import Foundation
internal import Glibc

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
        process.standardInput = try file(holding: Array(input.utf8))
        process.standardOutput = standardOutput
        process.standardError = FileHandle.nullDevice
        try process.run()
        let bytes = try standardOutput.fileHandleForReading.readToEnd() ?? Data()
        process.waitUntilExit()
        return (process.terminationStatus, bytes)
    }

    /// Returns an unlinked temporary file, positioned at its start.
    ///
    /// A pipe would raise SIGPIPE if the program exited without reading, as happens if it does not exist.
    private static func file(holding bytes: [UInt8]) throws -> FileHandle {
        guard let stream = tmpfile() else { throw POSIXError(POSIXErrorCode(rawValue: errno) ?? .EIO) }
        defer { fclose(stream) }
        let handle = FileHandle(fileDescriptor: dup(fileno(stream)), closeOnDealloc: true)
        try handle.write(contentsOf: Data(bytes))
        try handle.seek(toOffset: 0)
        return handle
    }
}
