import ClusterModel
import Foundation
import GRPCCore
import Interfaces
import LLB
import OCI
import Protos
import SwiftProtobuf
import Tasks
import Testing

@testable import ControlAPI

@Suite(.timeLimit(.minutes(1)))
struct GatewayFlowTests {
    private static func definition(_ text: String = "op") -> Pb_Definition {
        .with { $0.def = [Data(text.utf8)] }
    }

    @Test func `cache imports sent with a definition are read before it is loaded`() async throws {
        let backend = RecordingBackend(.init(finish: { _, _ in [:] }))
        try await Harness.run(backend) { harness in
            async let solved = harness.control.solve(.with { $0.ref = "b1" })
            let answer = try await harness.bridge.solve(
                .with {
                    $0.definition = Self.definition()
                    $0.cacheImports = [
                        .with {
                            $0.type = "registry"
                            $0.attrs = ["ref": "r.test/cache"]
                        }
                    ]
                }, metadata: Harness.metadata("b1"))
            #expect(backend.builds.first?.calls == ["read caches registry r.test/cache", "load 1"])
            _ = try await harness.bridge.return(.with { $0.result = answer.result }, metadata: Harness.metadata("b1"))
            _ = try await solved
        }
    }

    /// Clients of BuildKit v0.32 accept messages of 16 MiB, and buildx requests every graph.
    @Test(arguments: [(megabytes: 7, areSent: true), (megabytes: 9, areSent: false)])
    func `definitions are omitted from a result that would exceed the client's message limit`(
        megabytes: Int, areSent: Bool
    ) throws {
        let graph = Pb_Definition.with { $0.def = [Data(count: megabytes << 20)] }
        let platforms = ["one", "two"].map { ($0, BuildReference(id: $0, definition: graph)) }
        let response = try ResultMessage.response(
            BuildResult(references: .platforms(Dictionary(uniqueKeysWithValues: platforms))),
            to: .with { ($0.allowResultReturn, $0.allowResultArrayRef) = (true, true) })
        let sent = response.result.refs.refs.values.map { "\($0.id) \($0.hasDef)" }.sorted()
        #expect(sent == ["one \(areSent)", "two \(areSent)"])
    }

    @Test func `gateway calls that arrive before Solve wait for it, and the returned result is exported`() async throws
    {
        let backend = RecordingBackend(
            .init(finish: { _, _ in ["containerimage.digest": "sha256:abc"] }))
        try await Harness.run(backend) { harness in
            async let pong = harness.bridge.ping(.init(), metadata: Harness.metadata("b1"))
            async let solved = harness.control.solve(.with { $0.ref = "b1" })
            #expect(try await pong.llbcaps.contains { $0.id == "file.base" && $0.enabled })
            let answer = try await harness.bridge.solve(
                .with {
                    $0.definition = Self.definition()
                    $0.allowResultReturn = true
                    $0.allowResultArrayRef = true
                }, metadata: Harness.metadata("b1"))
            #expect(answer.result.ref.id == "ref-1")
            #expect(answer.result.ref.def == Self.definition())
            #expect(backend.builds.first?.calls == ["load 1"], "Solve through the gateway runs nothing")
            _ = try await harness.bridge.return(
                .with { $0.result = answer.result }, metadata: Harness.metadata("b1"))
            #expect(try await solved.exporterResponse == ["containerimage.digest": "sha256:abc"])
            guard case .single(let reference) = backend.builds.first?.finished.first?.references else {
                Issue.record("nothing was finished")
                return
            }
            #expect(reference.id == "ref-1")
        }
    }

    @Test func `a probe build returns an empty reference and succeeds without a session`() async throws {
        try await Harness.run { harness in
            async let solved = harness.control.solve(
                .with {
                    $0.ref = "probe"
                    $0.internal = true
                })
            _ = try await harness.bridge.ping(.init(), metadata: Harness.metadata("probe"))
            _ = try await harness.bridge.return(
                .with { $0.result = .with { $0.ref = .init() } }, metadata: Harness.metadata("probe"))
            #expect(try await solved.exporterResponse.isEmpty)
            let build = try #require(harness.backend.builds.first)
            #expect(!build.request.listing.isListed)
            #expect(build.calls == ["finish"])
            guard case .some(.none) = build.finished.first?.references.probe else {
                Issue.record("expected nothing, got \(build.finished)")
                return
            }
        }
    }

    @Test func `a gateway call without a build times out with NotFound`() async throws {
        try await Harness.run { harness in
            let error = await #expect(throws: RPCError.self) {
                try await harness.bridge.ping(.init(), metadata: Harness.metadata("nobody"))
            }
            #expect(error?.code == .notFound)
            #expect(error?.message == "no such job nobody")
        }
    }

    @Test func `the gateway's Solve and Control's Solve both report a frontend's error with its details`() async throws
    {
        let backend = RecordingBackend(
            .init(frontend: { _, _, _ in
                var error = BuildError("dockerfile parse error on line 2", vertex: Digest.of([1]), exitCode: 7)
                error.sources = [
                    .init(
                        info: .with {
                            $0.filename = "Dockerfile"
                            $0.data = Data("FROM a\nRUNN b\n".utf8)
                        },
                        ranges: [
                            .with {
                                $0.start.line = 2; $0.end.line = 2
                            }
                        ])
                ]
                throw error
            }))
        try await Harness.run(backend) { harness in
            async let solved = harness.control.solve(.with { $0.ref = "b1" })
            let error = await #expect(throws: RPCError.self) {
                try await harness.bridge.solve(
                    .with { $0.frontend = "dockerfile.v0" }, metadata: Harness.metadata("b1"))
            }
            let inner = try #require(error)
            #expect(inner.code == .unknown)
            let status = try Self.status(of: inner)
            #expect(
                status.details.map(\.typeURL) == [
                    "github.com/moby/buildkit/gatewayapi.ExitMessage+json",
                    "github.com/moby/buildkit/errdefs.Vertex+json", "github.com/moby/buildkit/errdefs.Source+json",
                ])
            #expect(String(decoding: status.details[0].value, as: UTF8.self) == #"{"Code":7}"#)
            #expect(
                String(decoding: status.details[2].value, as: UTF8.self) == """
                    {"info":{"data":"RlJPTSBhClJVTk4gYgo=","filename":"Dockerfile","language":""},\
                    "ranges":[{"end":{"line":2},"start":{"line":2}}]}
                    """)
            _ = try await harness.bridge.return(.with { $0.error = status }, metadata: Harness.metadata("b1"))
            do {
                _ = try await solved
                Issue.record("the build should fail")
            } catch let error as RPCError {
                #expect(error.code == .unknown)
                #expect(error.message == "dockerfile parse error on line 2")
                #expect(try Self.status(of: error) == status)
            }
        }
    }

    @Test func `a second Return is rejected`() async throws {
        let backend = RecordingBackend(
            .init(finish: { build, _ in
                _ = await eventually { build.calls.contains("evaluate ") || build.warnings.count == 1 }
                return [:]
            }))
        try await Harness.run(backend) { harness in
            async let solved = harness.control.solve(.with { $0.ref = "b1" })
            let empty = Moby_Buildkit_V1_Frontend_ReturnRequest.with { $0.result = .with { $0.ref = .init() } }
            _ = try await harness.bridge.return(empty, metadata: Harness.metadata("b1"))
            let error = await #expect(throws: RPCError.self) {
                try await harness.bridge.return(empty, metadata: Harness.metadata("b1"))
            }
            #expect(error?.message == "build b1 has already returned a result")
            _ = try await harness.bridge.warn(
                .with {
                    $0.digest = Digest.of([1]).description
                    $0.short = Data("careful".utf8)
                }, metadata: Harness.metadata("b1"))
            _ = try await solved
            #expect(backend.builds.first?.warnings.first?.short == "careful")
        }
    }

    @Test func `a build reference can be reused sequentially but not concurrently`() async throws {
        try await Harness.run { harness in
            let empty = Moby_Buildkit_V1_Frontend_ReturnRequest.with { $0.result = .with { $0.ref = .init() } }
            for round in 1...2 {
                async let first = harness.control.solve(.with { $0.ref = "b1" })
                #expect(await eventually { harness.backend.builds.count == round })
                let error = await #expect(throws: RPCError.self) {
                    try await harness.control.solve(.with { $0.ref = "b1" })
                }
                #expect(error?.code == .alreadyExists)
                _ = try await harness.bridge.return(empty, metadata: Harness.metadata("b1"))
                _ = try await first
            }
        }
    }

    @Test(arguments: [false, true]) func `a client that cancels Solve abandons its build`(isStarting: Bool) async throws
    {
        var behaviour = RecordingBackend.Behaviour()
        if isStarting { behaviour.begin = { try? await Promise<Void>().value } }
        try await Harness.run(RecordingBackend(behaviour)) { harness in
            let solving = Task { try await harness.control.solve(.with { $0.ref = "b1" }) }
            #expect(await eventually { harness.backend.builds.count == 1 })
            solving.cancel()
            #expect(await eventually { harness.backend.builds[0].calls.contains("abandon context canceled") })
            _ = await solving.result
        }
    }

    @Test func `a definition or a frontend in Control Solve needs no gateway`() async throws {
        let backend = RecordingBackend(
            .init(frontend: { build, _, _ in
                BuildResult(references: .single(try await build.load(Self.definition("made"))))
            }))
        try await Harness.run(backend) { harness in
            _ = try await harness.control.solve(
                .with {
                    $0.ref = "direct"
                    $0.definition = Self.definition()
                    $0.exporterDeprecated = "image"
                    $0.exporterAttrsDeprecated = ["name": "x"]
                    $0.cache.imports = [.with { $0.type = "registry" }]
                    $0.entitlements = ["network.host"]
                })
            _ = try await harness.control.solve(
                .with {
                    $0.ref = "front"
                    $0.frontend = "gateway.v0"
                    $0.frontendAttrs = ["source": "dockerfile.v0"]
                })
            _ = try await harness.control.solve(
                .with {
                    $0.ref = "replaced"
                    $0.frontend = "gateway.v0"
                    $0.frontendAttrs = [
                        "source": "dockerfile.v0", "context:dockerfile.v0": "docker-image://example.com/other",
                    ]
                })
            #expect(
                backend.builds.map(\.calls) == [
                    ["load 1", "finish"], ["frontend dockerfile.v0", "load 1", "finish"],
                    ["frontend gateway.v0", "load 1", "finish"],
                ])
            let request = backend.builds[0].request
            #expect(request.exporters == [ExporterRequest(type: "image", attributes: ["name": "x"])])
            #expect(request.cacheImports == [CacheOption(type: "registry", attributes: [:])])
            #expect(request.identity.entitlements == ["network.host"])
        }
    }

    @Test func `a client can read a result before it chooses the exporters`() async throws {
        let backend = RecordingBackend(
            .init(finish: { build, _ in
                _ = await eventually { build.calls.last?.hasPrefix("readFile") == true }
                return [:]
            }))
        try await Harness.run(backend) { harness in
            async let solved = harness.control.solve(
                .with {
                    $0.ref = "b1"
                    $0.definition = Self.definition()
                    $0.enableSessionExporter = true
                })
            #expect(await eventually { backend.builds.first?.calls.contains("finish") == true })
            let file = try await harness.bridge.readFile(
                .with {
                    $0.ref = "ref-1"
                    $0.filePath = "/hello"
                }, metadata: Harness.metadata("b1"))
            #expect(String(decoding: file.data, as: UTF8.self) == "hello world")
            _ = try await solved
            #expect(backend.builds[0].request.usesSessionExporter)
        }
    }

    @Test func `references are read, resolved and evaluated through the gateway`() async throws {
        try await Harness.run { harness in
            async let solved = harness.control.solve(.with { $0.ref = "b1" })
            let header = Harness.metadata("b1")
            let answer = try await harness.bridge.solve(
                .with {
                    $0.definition = Self.definition()
                    $0.allowResultReturn = true
                    $0.allowResultArrayRef = true
                    $0.evaluate = true
                }, metadata: header)
            let id = answer.result.ref.id
            let part = try await harness.bridge.readFile(
                .with {
                    $0.ref = id
                    $0.filePath = "/hello"
                    $0.range = .with {
                        $0.offset = 6; $0.length = 100
                    }
                }, metadata: header)
            #expect(String(decoding: part.data, as: UTF8.self) == "world")
            let missing = await #expect(throws: RPCError.self) {
                try await harness.bridge.readFile(
                    .with {
                        $0.ref = id; $0.filePath = "/nope"
                    }, metadata: header)
            }
            #expect(missing?.message == "open /nope: no such file or directory")
            let stat = try await harness.bridge.statFile(
                .with {
                    $0.ref = id; $0.path = "/usr/bin"
                }, metadata: header)
            #expect(stat.stat.path == "bin")
            #expect(stat.stat.mode == 0x8000_0000 | 0o755)
            let entries = try await harness.bridge.readDir(
                .with {
                    $0.ref = id; $0.dirPath = "/"
                }, metadata: header)
            #expect(entries.entries.map(\.path) == ["a", "b"])
            #expect(entries.entries.map(\.mode) == [0o644, 0x0800_0000 | 0o777])
            let meta = try await harness.bridge.resolveSourceMeta(
                .with {
                    $0.source.identifier = "docker-image://docker.io/library/alpine:latest"
                    $0.platform = .with {
                        $0.os = "linux"; $0.architecture = "arm64"
                    }
                }, metadata: header)
            #expect(meta.source.identifier == "docker-image://docker.io/library/alpine:latest")
            #expect(meta.image.digest == Digest.of(Array("x".utf8)).description)
            let unknown = await #expect(throws: RPCError.self) {
                try await harness.bridge.evaluate(.with { $0.ref = "stranger" }, metadata: header)
            }
            #expect(unknown?.message == "no such ref: stranger")
            _ = try await harness.bridge.return(.with { $0.result = answer.result }, metadata: header)
            _ = try await solved
            #expect(
                harness.backend.builds[0].calls == [
                    "load 1", "evaluate ref-1", "readFile ref-1 /hello 6..<106", "readFile ref-1 /nope whole",
                    "stat /usr/bin", "readDir / -",
                    "resolve docker-image://docker.io/library/alpine:latest linux/arm64 true", "finish",
                ])
        }
    }

    @Test func `the gateway returns an image's attestations, and accepts attestations in a result`()
        async throws
    {
        try await Harness.run { harness in
            async let solved = harness.control.solve(.with { $0.ref = "b1" })
            let header = Harness.metadata("b1")
            let answer = try await harness.bridge.solve(
                .with {
                    $0.definition = Self.definition()
                    $0.allowResultReturn = true
                    $0.allowResultArrayRef = true
                }, metadata: header)
            let meta = try await harness.bridge.resolveSourceMeta(
                .with {
                    $0.source.identifier = "docker-image://a"
                    $0.image.resolveAttestations = ["t"]
                }, metadata: header)
            #expect(meta.image.attestationChain.attestationManifest == Digest.of([3]).description)
            #expect(meta.image.attestationChain.blobs[Digest.of([3]).description]?.data == Data([3]))
            var attestation = Moby_Buildkit_V1_Frontend_Attestation.with {
                $0.ref = answer.result.ref
                $0.path = "/a.json"
                $0.inTotoPredicateType = "t"
                $0.inTotoSubjects = [
                    .with { $0.kind = .self_ },
                    .with { ($0.kind, $0.name, $0.digest) = (.raw, "n", ["sha512:ab"]) },
                ]
            }
            var result = answer.result
            result.attestations = ["linux/amd64": .with { $0.attestation = [attestation] }]
            attestation.ref.id = "stranger"
            let strange = Moby_Buildkit_V1_Frontend_Attestations.with { $0.attestation = [attestation] }
            let refused = await #expect(throws: RPCError.self) {
                try await harness.bridge.return(
                    .with { $0.result = .with { $0.attestations = ["a": strange] } }, metadata: header)
            }
            #expect(refused?.message == "no such ref: stranger")
            _ = try await harness.bridge.return(.with { $0.result = result }, metadata: header)
            _ = try await solved
            let made = try #require(harness.backend.builds[0].finished.first?.attestations["linux/amd64"]?.first)
            #expect(made.subjects == [.exported(name: ""), .named("n", digests: ["sha512": "ab"])])
            #expect(made.path == "/a.json" && made.predicateType == "t" && made.kind == .inToto)
            guard case .tree(let reference) = made.contents else {
                Issue.record("expected a reference, got \(made.contents)")
                return
            }
            #expect(reference.id == "ref-1")
        }
    }

    static func status(of error: RPCError) throws -> Google_Rpc_Status {
        let bytes = try #require(error.metadata[binaryValues: "grpc-status-details-bin"].first { _ in true })
        return try Google_Rpc_Status(serializedBytes: bytes)
    }
}

extension BuildResult.References {
    /// A build's reference; `.some(.none)` means that nothing was built.
    fileprivate var probe: BuildReference?? {
        switch self {
        case .none: .some(.none)
        case .single(let reference): .some(reference)
        case .platforms: nil
        }
    }
}
