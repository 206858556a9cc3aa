import Foundation
import Interfaces
import LLB
import OCI
import Protos
import SwiftProtobuf
import Synchronization
import Testing

/// Runs the unmodified buildx against this server.
@Suite(
    .enabled(if: buildx != nil, "PEERBUILD_TEST_BUILDX names no docker-buildx"), .timeLimit(.minutes(2)), .serialized)
struct RealClientTests {
    private static let build = ["build", "--builder", "peer", "--progress", "plain", "."]

    /// A "frontend" that reads the client's Dockerfile, and an exporter that sends back what it finds.
    private static func backend(failing: Bool = false) -> RecordingBackend {
        RecordingBackend(
            .init(
                frontend: { build, _, attributes in
                    let session = try #require(build.request.session)
                    let sink = MemorySink()
                    try await session.receiveDirectory(
                        DirectoryRequest(name: "dockerfile", followPaths: ["Dockerfile"]), into: sink
                    ) { _ in }
                    let text = Data(try #require(sink.files["Dockerfile"]))
                    var vertex = VertexProgress(digest: Digest.of([1]), inputs: [], name: "RUN the thing")
                    vertex.started = 1_700_000_000_000_000_000
                    build.emit(.vertex(vertex))
                    build.emit(
                        .log(VertexLog(vertex: vertex.digest, timestamp: 1, stream: 1, bytes: Array("made it\n".utf8))))
                    if failing {
                        var error = BuildError(
                            "process \"/bin/sh -c no\" did not complete successfully: exit code: 7",
                            vertex: vertex.digest, exitCode: 7)
                        error.sources = [
                            .init(
                                info: .with {
                                    $0.filename = "Dockerfile"
                                    $0.data = text
                                },
                                ranges: [
                                    .with {
                                        $0.start.line = 2
                                        $0.end.line = 2
                                    }
                                ])
                        ]
                        vertex.completed = vertex.started
                        vertex.error = error.message
                        build.emit(.vertex(vertex))
                        throw error
                    }
                    vertex.completed = vertex.started
                    build.emit(.vertex(vertex))
                    let secret = try await session.secret("token").map { String(decoding: $0, as: UTF8.self) }
                    return BuildResult(
                        references: .single(try await build.load(.with { $0.def = [text] })),
                        metadata: ["secret": Array((secret ?? "none").utf8)])
                },
                finish: { build, result in
                    guard let session = build.request.session else { return [:] }
                    for (index, exporter) in build.request.exporters.enumerated() {
                        if exporter.type == "local" {
                            let root = NSTemporaryDirectory() + "pbout-" + UUID().uuidString.prefix(8)
                            try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
                            defer { try? FileManager.default.removeItem(atPath: root) }
                            try Data(result.metadata["secret"] ?? []).write(to: URL(filePath: root + "/secret"))
                            try await session.sendDirectory(exporter: index, SentDirectory(path: root)) { _ in }
                        } else {
                            try await session.sendFile(exporter: index, metadata: [:]) { out in
                                for _ in 0..<100 { try await out.write([UInt8](repeating: 66, count: 50_000)) }
                            }
                        }
                    }
                    return ["containerimage.digest": Digest.of([9]).description]
                }))
    }

    @Test func `a build shows its log, reads a secret and writes a directory`() async throws {
        try await Harness.run(Self.backend()) { harness in
            try await Self.prepare(harness)
            let output = try await Self.run(Self.build + ["--secret", "id=token,src=token", "-o", "out"], harness)
            #expect(output.contains("made it"), "\(output)")
            #expect(FileManager.default.contents(atPath: harness.directory + "/out/secret") == Data("s3cret".utf8))
        }
    }

    @Test func `a build writes a tarball`() async throws {
        try await Harness.run(Self.backend()) { harness in
            try await Self.prepare(harness)
            try await Self.run(Self.build + ["-o", "type=oci,dest=out.tar", "--metadata-file", "meta.json"], harness)
            #expect(FileManager.default.contents(atPath: harness.directory + "/out.tar")?.count == 5_000_000)
        }
    }

    @Test(arguments: [["inspect", "--bootstrap"], ["du"], ["prune", "-f"]])
    func `an administrative command succeeds`(arguments: [String]) async throws {
        try await Harness.run(Self.backend()) { harness in
            try await Self.prepare(harness)
            try await Self.run(arguments + ["--builder", "peer"], harness)
        }
    }

    @Test func `a failure is shown with its source`() async throws {
        try await Harness.run(Self.backend(failing: true)) { harness in
            try await Self.prepare(harness)
            let output = try await Self.run(Self.build, harness, succeeds: false)
            for text in ["Dockerfile:2", ">>> RUN no", "exit code: 7"] { #expect(output.contains(text), "\(output)") }
        }
    }

    @Test func `a killed client abandons its build and the server keeps working`() async throws {
        let backend = RecordingBackend(
            .init(
                frontend: { build, _, _ in
                    build.observe("waiting")
                    try await Task.sleep(for: .seconds(60))
                    return BuildResult(references: .none)
                }))
        try await Harness.run(backend) { harness in
            try await Self.prepare(harness)
            let process = try Self.process(Self.build, harness)
            try process.run()
            let isWaiting = await eventually { backend.builds.contains { $0.calls.contains("waiting") } }
            kill(process.processIdentifier, SIGKILL)
            try #require(isWaiting)
            // buildx first probes the builder's capabilities with a build of its own.
            let build = try #require(backend.builds.first { $0.calls.contains("waiting") })
            #expect(await eventually { build.calls.contains("abandon context canceled") })
            _ = try await harness.control.listWorkers(.init())
        }
    }

    /// Writes a build context, and creates the builder `peer`.
    private static func prepare(_ harness: Harness) async throws {
        try Data("FROM scratch\nRUN no\n".utf8).write(to: URL(filePath: harness.directory + "/Dockerfile"))
        try Data("s3cret".utf8).write(to: URL(filePath: harness.directory + "/token"))
        try await run(["create", "--driver", "remote", "--name", "peer", "unix://" + harness.socket], harness)
    }

    /// Returns a buildx that has not started yet, and that writes to the file `output`.
    private static func process(_ arguments: [String], _ harness: Harness) throws -> Process {
        let directory = harness.directory
        try Data().write(to: URL(filePath: directory + "/output"))
        let file = try #require(FileHandle(forWritingAtPath: directory + "/output"))
        let process = Process()
        process.executableURL = URL(filePath: try #require(buildx))
        process.arguments = arguments
        process.currentDirectoryURL = URL(filePath: directory)
        process.environment = ["HOME": directory, "BUILDX_CONFIG": directory + "/.buildx", "PATH": "/usr/bin:/bin"]
        process.standardOutput = file
        process.standardError = file
        process.standardInput = FileHandle.nullDevice
        return process
    }

    /// Runs buildx without blocking a thread of the pool, checks whether it succeeds, and returns its output.
    @discardableResult
    private static func run(_ arguments: [String], _ harness: Harness, succeeds: Bool = true) async throws -> String {
        let process = try process(arguments, harness)
        try await withCheckedThrowingContinuation { (continuation: CheckedContinuation<Void, any Error>) in
            process.terminationHandler = { _ in continuation.resume() }
            do { try process.run() } catch { continuation.resume(throwing: error) }
        }
        let output = try String(contentsOfFile: harness.directory + "/output", encoding: .utf8)
        try #require((process.terminationStatus == 0) == succeeds, "\(arguments): \(output)")
        return output
    }
}

private let buildx = ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"]
