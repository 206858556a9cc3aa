internal import Foundation
internal import Glibc

/// A started program whose output goes to files.
final class Command: @unchecked Sendable {  // Process is used by one test at a time.
    /// The exit status and output of a program.
    struct Result: Sendable {
        var status: Int32
        var output: String
        var errors: String
    }

    private let process = Process()
    private let outputFile: String
    private let errorFile: String
    private let name: String

    /// Starts a program.
    ///
    /// Its output replaces the contents of the two files.
    init(_ arguments: [String], environment: [String: String] = [:], files: String) throws {
        guard let program = arguments.first else { throw HarnessFailure("no program") }
        name = arguments.joined(separator: " ")
        outputFile = files + ".out"
        errorFile = files + ".err"
        for file in [outputFile, errorFile] {
            _ = FileManager.default.createFile(atPath: file, contents: nil)
        }
        process.executableURL = URL(fileURLWithPath: program.hasPrefix("/") ? program : "/usr/bin/env")
        process.arguments = program.hasPrefix("/") ? Array(arguments.dropFirst()) : arguments
        // Ignore the configuration file of the machine's own node. Older executables, which tests compare with, reject
        // "".
        // A node would warn about the variables of the test suite, and in CI a client would keep its contexts elsewhere.
        var inherited = ProcessInfo.processInfo.environment.filter {
            !$0.key.contains(/^PEERBUILD_(E2E|TEST_|TARGETS|BINARY|JOBS|UPDATE_|DIFFERENTIAL_|FILE_TREES_|REPEATS_)/)
                && !$0.key.contains(/^(CI$|CI_|GITHUB_|RUNNER_)/)
        }
        inherited["PEERBUILD_CONFIG"] =
            FileManager.default.fileExists(atPath: "/etc/peerbuild/peerbuild.toml") ? "" : nil
        process.environment = inherited.merging(environment) { $1 }
        process.standardInput = FileHandle.nullDevice
        let outputHandle = try FileHandle(forWritingTo: URL(fileURLWithPath: outputFile))
        let errorHandle = try FileHandle(forWritingTo: URL(fileURLWithPath: errorFile))
        process.standardOutput = outputHandle
        process.standardError = errorHandle
        // The program has its own descriptors. Close ours, because a test may start hundreds of programs.
        defer {
            try? outputHandle.close()
            try? errorHandle.close()
        }
        try process.run()
    }

    var pid: Int32 { process.processIdentifier }
    var isRunning: Bool { process.isRunning }
    var output: String { (try? String(contentsOfFile: outputFile, encoding: .utf8)) ?? "" }
    var errors: String { (try? String(contentsOfFile: errorFile, encoding: .utf8)) ?? "" }

    /// Removes the output files.
    func removeFiles() {
        for file in [outputFile, errorFile] { try? FileManager.default.removeItem(atPath: file) }
    }

    func send(_ signal: Int32) { if process.isRunning { kill(process.processIdentifier, signal) } }

    /// Waits for the program to exit.
    ///
    /// On a timeout, it is killed and the test fails.
    func end(within seconds: Double = 60) async throws -> Result {
        do {
            try await eventually("the end of \(name)", within: seconds) { !process.isRunning }
        } catch {
            send(SIGKILL)
            throw HarnessFailure("\(error)\n\(output)\n\(errors)")
        }
        return Result(status: process.terminationStatus, output: output, errors: errors)
    }
}
