import FileSync
import Foundation
import GRPCCore
import Interfaces
import LLB
import OCI
import Protos
import SwiftProtobuf
import Synchronization
import Testing

/// Session calls, served by real services at the other end of a real tunnel.
@Suite(.timeLimit(.minutes(1)))
struct SessionTests {
    @Test func `secrets and credentials come from the client, and missing ones are nil`() async throws {
        try await run(methods: ["/moby.filesync.v1.auth/credentials"], services: [CredentialStub()], sharedKey: "dir:1")
        {
            session in
            #expect(session.id == "s1")
            #expect(session.sharedKey == "dir:1")
            #expect(session.serves("/moby.filesync.v1.Auth/Credentials"))
            #expect(!session.serves("/moby.filesync.v1.FileSync/DiffCopy"))
            let secret = try await session.secret("token")
            #expect(secret == Array("s3cret".utf8))
            #expect(try await session.secret("other") == nil)
            #expect(
                try await session.credentials(forHost: "r.example")
                    == RegistryCredentials(username: "u", secret: "r.example"))
            #expect(try await session.credentials(forHost: "anonymous") == nil)
            let error = await #expect(throws: (any Error).self) {
                try await session.receiveDirectory(DirectoryRequest(name: "context"), into: MemorySink()) { _ in }
            }
            #expect(error.map { "\($0)" } == "no local sources enabled")
        }
    }

    @Test func `a client without a secrets service has no secrets`() async throws {
        try await run(methods: [], services: []) { session in
            let secret = try await session.secret("token")
            #expect(secret == nil)
            #expect(try await session.hasSSHAgent("default") == false)
        }
    }

    @Test func `a client can choose exporters after the solve, and receives their responses`() async throws {
        let chooser = Chooser()
        try await run(methods: [], services: [chooser]) { session in
            let chosen = try await session.findExporters(
                metadata: ["type": Array("oci".utf8)], references: ["ref-1"])
            #expect(chosen == [ExporterRequest(type: ExporterType("oci"), attributes: ["of": "ref-1"])])
            try await session.finishExport(["digest": "x"])
            #expect(chooser.reported == ["digest": "x"])
            let error = await #expect(throws: (any Error).self) { try await session.finishExport([:]) }
            #expect(error.map { "\($0)" } == "nothing was exported")
        }
        try await run(methods: [], services: []) { session in
            let chosen = try await session.findExporters(metadata: [:], references: ["ref-1"])
            #expect(chosen.isEmpty)
            try await session.finishExport([:])
        }
    }

    @Test func `the client's policy allows, denies or converts a source, or requests its metadata first`() async throws
    {
        try await run(methods: [], services: [Judge()]) { session in
            @Sendable func decide(_ name: String, known: ResolvedSource? = nil) async -> String {
                let source = Pb_SourceOp.with {
                    $0.identifier = name.hasPrefix("http") ? name : "docker-image://" + name
                }
                do {
                    switch try await session.checkPolicy(of: source, platform: .host, known: known) {
                    case .allow: return "allow"
                    case .deny(let action, let messages): return "\(action) \(messages.joined(separator: ", "))"
                    case .convert(let other): return "convert to \(other.identifier)"
                    case .needsMetadata(let query) where query.hashRequest != nil:
                        return "hash \(query.hashRequest?.algorithm.rawValue ?? "") \(query.hashRequest?.suffix ?? [])"
                    case .needsMetadata(let query):
                        let types = query.attestedTypes.map { " \($0)" } ?? ""
                        return "ask \(query.source.identifier) \(query.platform == .host)" + types
                    }
                } catch { return "\(error)" }
            }
            #expect(await decide("allowed") == "allow")
            #expect(await decide("denied") == "DENY too old, use another")
            #expect(await decide("moved") == "convert to docker-image://allowed")
            #expect(await decide("unknown") == "ask docker-image://unknown true")
            let digest = Digest.of(Array("x".utf8))
            let source = Pb_SourceOp.with { $0.identifier = "docker-image://unknown" }
            let known = ResolvedSource(source: source, digest: digest, config: [])
            #expect(await decide("unknown", known: known) == "DENY \(digest)")
            #expect(await decide("signed") == "ask docker-image://signed true []")
            var attested = ResolvedSource(
                source: .with { $0.identifier = "docker-image://signed" }, digest: digest, config: [])
            attested.attestations = RecordingBuild.attestations
            #expect(await decide("signed", known: attested) == "DENY \(Digest.of([3]))")
            #expect(await decide("http://h/signed") == "hash sha512 [0, 0]")
            var hashed = ResolvedSource(source: .with { $0.identifier = "http://h/signed" }, digest: digest, config: [])
            hashed.hash = SuffixedHash(text: "sha512:ab", suffix: [1])
            #expect(await decide("http://h/signed", known: hashed) == "DENY sha512:ab [1]")
            #expect(await decide("http://h/long") == "http checksum request suffix exceeds max size 4096")
            #expect(await decide("http://h/strange") == "unsupported checksum algorithm 99")
            #expect(await decide("nothing") == "no decision in policy response")
            #expect(await decide("other") == "no rule for docker-image://other")
        }
    }

    @Test func `an SSH agent connection relays both directions and ends on half-close`() async throws {
        try await run(
            methods: ["/moby.sshforward.v1.SSH/CheckAgent", "/moby.sshforward.v1.SSH/ForwardAgent"], services: [Agent()]
        ) { session in
            #expect(try await session.hasSSHAgent("default"))
            #expect(try await session.hasSSHAgent("stranger") == false)
            let connection = try await session.connectSSHAgent("")
            let question = [UInt8](repeating: 7, count: 100_000)
            async let answer = Self.readAll(connection)
            try await connection.write(question)
            await connection.finishWriting()
            #expect(try await answer == Array("default:".utf8) + question.reversed())
            connection.close()
        }
    }

    @Test func `a file is sent in order with its headers, and AlreadyExists counts as success`() async throws {
        let sink = FileReceiverStub()
        try await run(methods: ["/moby.filesync.v1.FileSend/DiffCopy"], services: [sink]) { session in
            let bytes = (0..<3_000_000).map { UInt8(truncatingIfNeeded: $0 &* 31) }
            try await session.sendFile(exporter: 2, metadata: ["containerimage.digest": "sha256:1"]) { out in
                try await out.write(Array(bytes[..<5]))
                try await out.write(Array(bytes[5...]))
            }
            #expect(sink.bytes == bytes)
            #expect(sink.headers == ["2", "sha256:1"])
            // The client rejects it with AlreadyExists, which counts as success.
            try await session.sendFile(exporter: 9, metadata: [:]) { out in
                for _ in 0..<1000 { try await out.write([UInt8](repeating: 0, count: 65_536)) }
            }
            let error = await #expect(throws: (any Error).self) {
                try await session.sendFile(exporter: 8, metadata: [:]) { out in try await out.write([1]) }
            }
            #expect(error.map { "\($0)" } == "disk full")
            await #expect(throws: BuildError.self) {
                try await session.sendFile(exporter: 2, metadata: [:]) { _ in throw BuildError("our own") }
            }
        }
    }

    @Test func `blobs are read from and written to the client's content store`() async throws {
        let store = BlobStore()
        try await run(methods: ["/containerd.services.content.v1.Content/Write"], services: [store]) { session in
            let content = session.contentStore("export")
            let blob = (0..<5_500_000).map { UInt8(truncatingIfNeeded: $0 &* 13) }
            let digest = Digest.of(blob)
            #expect(try await content.size(of: digest) == nil)
            try await content.write(digest, size: Int64(blob.count), name: "layer-1") { out in try await out.write(blob)
            }
            #expect(try await content.size(of: digest) == Int64(blob.count))
            // An existing blob counts as success.
            try await content.write(digest, size: Int64(blob.count), name: "layer-1") { out in try await out.write(blob)
            }
            let read = Mutex([UInt8]())
            try await content.read(digest, from: 5_000_000) { piece in read.withLock { $0 += piece } }
            #expect(read.withLock { $0 } == Array(blob[5_000_000...]))
            #expect(store.stores == ["export"])
        }
    }

    @Test func `an upload is streamed to its end`() async throws {
        try await run(methods: ["/moby.upload.v1.Upload/Pull"], services: [Uploader()]) { session in
            let got = Mutex([UInt8]())
            try await session.openUpload(path: "/abc") { piece in got.withLock { $0 += piece } }
            #expect(got.withLock { $0 } == Array("/abc@buildkit-session".utf8) + [UInt8](repeating: 1, count: 70_000))
        }
    }

    @Test func `a second sync of a directory transfers only the changes`() async throws {
        let base = NSTemporaryDirectory() + "pbsync-" + UUID().uuidString.prefix(8)
        defer { try? FileManager.default.removeItem(atPath: base) }
        for name in ["/src/sub", "/out"] {
            try FileManager.default.createDirectory(atPath: base + name, withIntermediateDirectories: true)
        }
        let big = Data((0..<2_000_000).map { UInt8(truncatingIfNeeded: $0 &* 7) })
        try big.write(to: URL(filePath: base + "/src/sub/big"))
        try Data("hello".utf8).write(to: URL(filePath: base + "/src/a ü.txt"))
        try Data("no".utf8).write(to: URL(filePath: base + "/src/ignored"))
        let source = DirectorySource(root: base + "/src")
        try await run(methods: ["/moby.filesync.v1.FileSync/DiffCopy"], services: [source]) { session in
            let request = DirectoryRequest(
                name: "context", includePatterns: ["sub", "a ü.txt"], excludePatterns: ["ignored"])
            let sink = MemorySink()
            try await session.receiveDirectory(request, into: sink) { _ in }
            #expect(sink.files == ["sub/big": Array(big), "a ü.txt": Array("hello".utf8)])
            #expect(source.names == ["context"])
            #expect(source.includes.first == ["sub", "a ü.txt"])
            let error = await #expect(throws: (any Error).self) {
                try await session.receiveDirectory(DirectoryRequest(name: "secret"), into: sink) { _ in }
            }
            #expect(error.map { "\($0)" }?.contains("no access allowed to dir \"secret\"") == true)
        }
    }

    @Test func `a directory is sent to the client`() async throws {
        let base = NSTemporaryDirectory() + "pbsend-" + UUID().uuidString.prefix(8)
        defer { try? FileManager.default.removeItem(atPath: base) }
        for name in ["/src/sub", "/out"] {
            try FileManager.default.createDirectory(atPath: base + name, withIntermediateDirectories: true)
        }
        try Data("hello".utf8).write(to: URL(filePath: base + "/src/sub/a"))
        let receiver = DirectoryReceiverStub(root: base + "/out")
        try await run(methods: ["/moby.filesync.v1.FileSend/DiffCopy"], services: [receiver]) { session in
            try await session.sendDirectory(exporter: 0, SentDirectory(path: base + "/src")) { _ in }
            #expect(FileManager.default.contents(atPath: base + "/out/sub/a") == Data("hello".utf8))
        }
    }

    @Test func `a second session with the same id is rejected`() async throws {
        try await Harness.run { harness in
            async let solved = harness.control.solve(
                .with {
                    $0.ref = "b1"
                    $0.session = "s1"
                    $0.definition.def = [Data([1])]
                })
            try await harness.withSession(id: "s1", methods: [], services: []) {
                // A build starts as soon as its session is open.
                #expect(await eventually { !harness.backend.builds.isEmpty })
                let error = await #expect(throws: RPCError.self) {
                    try await harness.control.session(
                        metadata: ["x-docker-expose-session-uuid": "s1"], requestProducer: { _ in },
                        onResponse: { response in for try await _ in response.messages {} })
                }
                #expect(error?.code == .alreadyExists)
            }
            _ = try await solved
        }
    }

    @Test func `active calls fail when the client disconnects`() async throws {
        let failure = Mutex<String?>(nil)
        let backend = RecordingBackend(
            .init(finish: { build, _ in
                do {
                    build.observe("asking")
                    _ = try await build.request.session?.secret("never")
                } catch {
                    failure.withLock { $0 = "\(error)" }
                }
                await build.request.session?.waitUntilClosed()
                return [:]
            }))
        try await Harness.run(backend) { harness in
            async let solved = harness.control.solve(
                .with {
                    $0.ref = "b1"
                    $0.session = "s1"
                    $0.definition.def = [Data([1])]
                })
            try await harness.withSession(
                id: "s1", methods: ["/moby.buildkit.secrets.v1.Secrets/GetSecret"], services: [CredentialStub()]
            ) {
                #expect(await eventually { backend.builds.first?.calls.contains("asking") == true })
            }
            _ = try await solved
            #expect(failure.withLock { $0 } == "the client's session s1 ended before the build did")
        }
    }

    @Test func `a client that does not answer health checks loses its build`() async throws {
        let failure = Mutex<String?>(nil)
        let backend = RecordingBackend(
            .init(finish: { build, _ in
                defer { build.observe("done") }
                await #expect(throws: (any Error).self) { try await build.request.session?.confirmPresence() }
                // The rest of the build needs nothing of the session.
                try await Task.sleep(for: .seconds(3_600))
                return [:]
            }))
        try await Harness.run(backend) { harness in
            async let solved = harness.control.solve(
                .with {
                    $0.ref = "b1"
                    $0.session = "s1"
                    $0.definition.def = [Data([1])]
                })
            try await harness.withSession(
                id: "s1", methods: ["/moby.buildkit.secrets.v1.Secrets/GetSecret"],
                services: [CredentialStub(), Hanging()],
                headers: ["x-buildkit-session-health-custom-timeout": "1000"]
            ) {
                #expect(await eventually { backend.builds.first?.calls.contains("done") == true })
            }
            do { _ = try await solved } catch let error as RPCError { failure.withLock { $0 = error.message } }
        }
        let text = try #require(failure.withLock { $0 })
        #expect(
            text.hasPrefix("the client of session s1 is unresponsive: it has not answered health checks for "),
            "\(text)")
    }

    @Test func `sessions of other builds are found by their id`() async throws {
        let backend = RecordingBackend(
            .init(finish: { build, _ in
                let other = try await build.request.findSession("other")
                #expect(other?.sharedKey == "dir:2")
                #expect(try await other?.secret("token") == Array("s3cret".utf8))
                return [:]
            }))
        try await Harness.run(backend) { harness in
            try await harness.withSession(
                id: "other", sharedKey: "dir:2", methods: ["/moby.buildkit.secrets.v1.Secrets/GetSecret"],
                services: [CredentialStub()]
            ) {
                _ = try await harness.control.solve(
                    .with {
                        $0.ref = "b1"
                        $0.definition.def = [Data([1])]
                    })
            }
        }
    }

    @Test func `without its session, a build gets no credentials and fails when it needs a secret`() async throws {
        let backend = RecordingBackend(
            .init(finish: { build, _ in
                let session = try #require(build.request.session)
                #expect(try await session.credentials(forHost: "h") == nil)
                _ = try await session.secret("x")
                return [:]
            }))
        try await Harness.run(backend) { harness in
            let error = await #expect(throws: RPCError.self) {
                try await harness.control.solve(
                    .with {
                        $0.ref = "b1"
                        $0.session = "ghost"
                        $0.definition.def = [Data([1])]
                    })
            }
            #expect(error?.message == "no active session for ghost: context deadline exceeded")
        }
    }

    /// Runs `use` as a build's work, with the session of a client that serves `services`.
    private func run(
        methods: [String], services: [any RegistrableRPCService], sharedKey: String = "",
        _ use: @escaping @Sendable (any ClientSession) async throws -> Void
    ) async throws {
        let backend = RecordingBackend(
            .init(finish: { build, _ in
                defer { build.observe("done") }
                try await use(try #require(build.request.session))
                return [:]
            }))
        try await Harness.run(backend) { harness in
            // Solve comes first: it waits for its session.
            async let solved = harness.control.solve(
                .with {
                    $0.ref = "b1"
                    $0.session = "s1"
                    $0.definition.def = [Data([1])]
                })
            try await harness.withSession(id: "s1", sharedKey: sharedKey, methods: methods, services: services) {
                #expect(await eventually { backend.builds.first?.calls.contains("done") == true })
            }
            _ = try await solved
        }
    }

    private static func readAll(_ connection: any ByteDuplex) async throws -> [UInt8] {
        var all: [UInt8] = []
        while let bytes = try await connection.read() { all += bytes }
        return all
    }
}
