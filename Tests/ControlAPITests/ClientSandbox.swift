import Foundation
import Interfaces
import Synchronization
import Testing

/// Runs stock buildx and `peerbuild build` in a shell, against a node that only observes their requests.
struct ClientSandbox {
    private static let buildx = ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"]
    /// The executable that was built beside the tests.
    private static let peerbuild = [
        URL(filePath: CommandLine.arguments[0]).deletingLastPathComponent().path + "/peerbuild"
    ].first(where: FileManager.default.isExecutableFile(atPath:))

    static var isAvailable: Bool { buildx != nil && peerbuild != nil }

    private final class Seen: Sendable {
        let facts = Mutex<Set<String>>([])
    }

    let directory: String
    private let clients: [String]
    private let seen: Seen

    /// `observe` describes a request, from its frontend and the frontend's options.
    static func with(
        observing observe: @escaping @Sendable (BuildRequest, String, [String: String]) async throws -> Set<String>,
        _ body: @Sendable (ClientSandbox) async throws -> Void
    ) async throws {
        let seen = Seen()
        let backend = RecordingBackend(
            .init(frontend: { build, name, attributes in
                let facts = try await observe(build.request, name, attributes)
                seen.facts.withLock { $0 = facts }
                throw BuildError("recorded")
            }))
        try await Harness.run(backend) { harness in
            let address = "unix://" + harness.socket
            let (buildx, peerbuild) = (try #require(buildx), try #require(peerbuild))
            let sandbox = ClientSandbox(
                directory: harness.directory,
                clients: ["\(buildx) build --builder peer", "\(peerbuild) build --addr \(address)"], seen: seen)
            try await sandbox.run(
                "mkdir .docker; echo 'FROM scratch' >Dockerfile; \(buildx) create --driver remote --name peer \(address)"
            )
            try await body(sandbox)
        }
    }

    /// Runs a line with each client in place of `BUILD`, expects equal observations, and returns them.
    @discardableResult
    func compare(_ line: String) async throws -> Set<String> {
        var results: [Set<String>] = []
        for client in clients {
            seen.facts.withLock { $0 = [] }
            let output = try await run(line.replacing("BUILD ", with: client + " "))
            results.append(seen.facts.withLock { $0 })
            #expect(results.last != [], "\(line): \(client) has not built: \(output)")
        }
        let (theirs, ours) = (results[0].subtracting(results[1]), results[1].subtracting(results[0]))
        let isEqual = theirs.isEmpty && ours.isEmpty
        #expect(isEqual, "\(line): only buildx has \(theirs.sorted()), only peerbuild \(ours.sorted())")
        return results[1]
    }

    /// Returns the script's output.
    @discardableResult
    func run(_ script: String) async throws -> String {
        let process = Process()
        process.executableURL = URL(filePath: "/bin/sh")
        process.arguments = ["-c", "exec </dev/null >output 2>&1; " + script]
        process.currentDirectoryURL = URL(filePath: directory)
        process.environment = [
            "HOME": directory, "PATH": directory + "/bin:/usr/bin:/bin", "SET": "value", "EMPTY": "",
            "BUILDX_NO_DEFAULT_ATTESTATIONS": "1", "BUILDKIT_PROGRESS": "plain", "PEERBUILD_CONTEXT_DIR": "/dev/null",
        ]
        try await withCheckedThrowingContinuation { (continuation: CheckedContinuation<Void, any Error>) in
            process.terminationHandler = { _ in continuation.resume() }
            do { try process.run() } catch { continuation.resume(throwing: error) }
        }
        return try String(contentsOfFile: directory + "/output", encoding: .utf8)
    }
}
