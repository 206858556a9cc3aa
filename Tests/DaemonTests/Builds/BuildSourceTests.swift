import Foundation
import Interfaces
import LLB
import OCI
import RegistryFixtures
import SwiftProtobuf
import Synchronization
import Testing

@testable import Coordinator
@testable import Daemon
@testable import NodeFixtures

/// Tests how builds resolve and read their sources.
@Suite(.serialized, .timeLimit(.minutes(3))) struct BuildSourceTests {
    /// Runs `body` with a build on its own node; the client may have a source policy.
    private static func withBuild(
        policy: DirectorySession.Policy? = nil, _ body: @escaping @Sendable (any BuildHandle) async throws -> Void
    ) async throws {
        try await TestCluster.with(1) { cluster in
            var request = BuildRequest(reference: "one", session: cluster.session("one"))
            if let policy {
                request.session = DirectorySession(id: "one", directory: "/", policy: policy)
                request.policySession = "one"
            }
            let handle = try await cluster.nodes[0].builds.beginBuild(request)
            do {
                try await body(handle)
            } catch {
                await handle.abandon(reason: "test")
                throw error
            }
            await handle.abandon(reason: "test")
        }
    }

    /// Returns the definition of the last op; each op has the previous one as its input.
    private static func definition(_ operations: [Pb_Op]) throws -> Pb_Definition {
        var definition = Pb_Definition()
        var last: Pb_Input?
        for var operation in operations + [Pb_Op()] {
            if let last { operation.inputs = [last] }
            let bytes: [UInt8] = try operation.serializedBytes()
            definition.def.append(Data(bytes))
            last = .with { $0.digest = Digest.of(bytes).description }
        }
        return definition
    }

    /// Starts a registry with one image that has no layers; returns it and the manifest digest.
    private static func startRegistry() async throws -> (server: LoopbackHTTPServer, image: Digest) {
        let config = [UInt8](try JSONEncoder().encode(ImageConfig(platform: .host)))
        let blob = Descriptor(mediaType: MediaType.ociConfig, digest: Digest.of(config), size: Int64(config.count))
        let manifest = [UInt8](try JSONEncoder().encode(ImageManifest(config: blob, layers: [])))
        let server = try await LoopbackHTTPServer.start { request in
            if request.target.hasSuffix("/blobs/\(blob.digest)") {
                return LoopbackHTTPServer.Response(200, body: config)
            }
            guard request.target.contains("/manifests/") else { return LoopbackHTTPServer.Response(404) }
            return LoopbackHTTPServer.Response(
                200, headers: [("Content-Type", MediaType.ociManifest)], body: manifest)
        }
        return (server, Digest.of(manifest))
    }

    @Test func `a build reads the resolved content of a URL even if the URL has changed since`() async throws {
        let count = Mutex(0)
        let server = try await LoopbackHTTPServer.start { _ in
            let number = count.withLock { count in
                count += 1
                return count
            }
            return LoopbackHTTPServer.Response(
                200, headers: [("ETag", "\"\(number)\""), ("Last-Modified", "Sunday, 06-Nov-94 08:49:37 GMT")],
                body: Array("\(number)".utf8))
        }
        let source = Pb_Op.with { $0.source.identifier = "http://\(server.host)/foo" }
        try await Self.withBuild { build in
            let reported = try await build.resolveSource(SourceQuery(source.source), policies: [])
            #expect(reported.digest == Digest.of("1".utf8))
            #expect(reported.modified == 784_111_777)
            let reference = try await build.load(try Self.definition([source]))
            #expect(try await build.readFile(reference, path: "foo", range: nil) == Array("1".utf8))
            #expect(try await build.stat(reference, path: "foo").modified == 784_111_777_000_000_000)
        }
        #expect(server.requests.map(\.method) == ["GET"])
        try await server.stop()
    }

    @Test func `a build uses the resolved commit, with the Dockerfile and timestamp of the repository`()
        async throws
    {
        let repository = try await ServedRepository.start()
        let commit = try repository.commit(["Dockerfile": "FROM scratch\nCOPY note /\n", "note": "first"])
        try repository.git("tag", "-a", "v1", "-m", "v1")
        try repository.publish()
        try await Self.withBuild { build in
            let source = Pb_SourceOp.with {
                $0.identifier = repository.identifier + "#v1"
                $0.attrs = ["git.fullurl": repository.url]
            }
            let reported = try await build.resolveSource(SourceQuery(source), policies: [])
            #expect(reported.commit?.ref == "refs/tags/v1" && reported.commit?.commit == commit)
            #expect(reported.commit?.commitObject.isEmpty == false && reported.commit?.tagObject.isEmpty == false)
            try repository.commit(["note": "second"])
            try repository.git("tag", "--force", "v1")
            try repository.publish()
            let result = try await build.runFrontend(
                "dockerfile.v0",
                attributes: ["context": repository.url + "#v1", "build-arg:SOURCE_DATE_EPOCH": "context"], inputs: [:])
            #expect(result.metadata["source.date.epoch"] == Array("1700000101".utf8))
            guard case .single(let reference) = result.references else {
                Issue.record("there is no single result")
                return
            }
            #expect(try await build.readFile(reference, path: "note", range: nil) == Array("first".utf8))
        }
        try await repository.stop()
    }

    @Test func `a client's policy receives the metadata it requests for commits and downloads`() async throws {
        let repository = try await ServedRepository.start()
        let commit = try repository.commit(["note": "first"])
        try repository.git("tag", "-a", "v1", "-m", "v1")
        try repository.publish()
        let files = try await LoopbackHTTPServer.start { _ in LoopbackHTTPServer.Response(200, body: Array("a".utf8)) }
        let policy: DirectorySession.Policy = { source, known in
            guard let known else {
                var query = SourceQuery(source)
                query.hashRequest = SuffixedHash.Request(.sha256, suffix: Array("bc".utf8))
                return .needsMetadata(query)
            }
            let isGit = source.identifier.hasPrefix("git://")
            let isReported =
                isGit
                ? known.commit?.commit == commit && known.commit?.tagObject.isEmpty == false
                : known.hash?.text == Digest.of("abc".utf8).description
            return isReported ? .allow : .deny(action: "DENY", messages: [])
        }
        let sources = ["http://\(files.host)/a", repository.identifier + "#v1"].map { name in
            Pb_SourceOp.with {
                $0.identifier = name
                if name.hasPrefix("git") { $0.attrs = ["git.fullurl": repository.url] }
            }
        }
        try await Self.withBuild(policy: policy) { build in
            for source in sources {
                let reported = try await build.resolveSource(SourceQuery(source), policies: [])
                #expect(reported.source == source)
            }
        }
        try await files.stop()
        try await repository.stop()
    }

    @Test func `a context from a URL may be large, and supplies the build's timestamp`() async throws {
        let root = NSTemporaryDirectory() + "peerbuild-context-\(UUID().uuidString)"
        defer { try? FileManager.default.removeItem(atPath: root) }
        try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
        // Larger than the most that a client reads of a file at once.
        try Data(count: Int(ResultReader.fileBytesMax) + 1).write(to: URL(fileURLWithPath: root + "/long"))
        try Data("FROM scratch\nCOPY long /\n".utf8).write(to: URL(fileURLWithPath: root + "/Dockerfile"))
        _ = try DockerRegistry.output(
            "/usr/bin/tar", ["-C", root, "--mtime=@1700000302", "-cf", root + ".tar", "Dockerfile", "long"])
        defer { try? FileManager.default.removeItem(atPath: root + ".tar") }
        let archive = [UInt8](try Data(contentsOf: URL(fileURLWithPath: root + ".tar")))
        let server = try await LoopbackHTTPServer.start { _ in LoopbackHTTPServer.Response(200, body: archive) }
        try await Self.withBuild { build in
            let result = try await build.runFrontend(
                "dockerfile.v0",
                attributes: ["context": "http://\(server.host)/x.tar", "build-arg:SOURCE_DATE_EPOCH": "context"],
                inputs: [:])
            #expect(result.metadata["source.date.epoch"] == Array("1700000302".utf8))
            guard case .single(let reference) = result.references else {
                Issue.record("there is no single result")
                return
            }
            #expect(try await build.stat(reference, path: "long").size == ResultReader.fileBytesMax + 1)
        }
        try await server.stop()
    }

    @Test func `a digest mismatch of an image is reported under the name that the build used`()
        async throws
    {
        let (server, image) = try await Self.startRegistry()
        let name = "\(server.host)/team/empty:1"
        let wanted = Digest.of([1])
        let source = Pb_Op.with {
            $0.source.identifier = "docker-image://" + name
            $0.source.attrs = ["image.checksum": wanted.description]
        }
        try await Self.withBuild { build in
            let reference = try await build.load(try Self.definition([source]))
            let error = await #expect(throws: BuildError.self) { try await build.evaluate(reference) }
            let text = "image digest \(image) for \(name) does not match expected checksum \(wanted)"
            #expect(error?.message.contains(text) == true)
        }
        try await server.stop()
    }

    @Test func `a copy from an image without layers finds its root but no path below it`() async throws {
        let (server, _) = try await Self.startRegistry()
        let image = Pb_Op.with { $0.source.identifier = "docker-image://\(server.host)/team/empty:1" }
        try await Self.withBuild { build in
            for path in ["/", "/foo"] {
                let copy = Pb_Op.with {
                    $0.file.actions = [
                        .with {
                            $0.input = -1
                            $0.copy.src = path
                            $0.copy.dest = "/"
                            $0.copy.mode = -1
                            $0.copy.timestamp = -1
                        }
                    ]
                }
                let reference = try await build.load(try Self.definition([image, copy]))
                guard path != "/" else {
                    try await build.evaluate(reference)
                    continue
                }
                let error = await #expect(throws: BuildError.self) { try await build.evaluate(reference) }
                #expect(error?.message.contains("/foo: no such file or directory") == true)
            }
        }
        try await server.stop()
    }
}
