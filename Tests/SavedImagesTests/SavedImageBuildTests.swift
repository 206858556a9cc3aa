import Authorization
import ClusterCache
import ClusterModel
import ContentStore
import Foundation
import Interfaces
import LLB
import OCI
import RegistryFixtures
import SavedImages
import Sodium
import SwiftProtobuf
import Testing

@testable import Coordinator
@testable import Daemon
@testable import NodeFixtures

/// Builds that save images, and builds that start from them.
@Suite(.serialized, .timeLimit(.minutes(3))) struct SavedImageBuildTests {
    private typealias Outcome = (output: String, response: [String: String])

    private static let host = "build.example:8443"

    private static func withCluster(_ count: Int, _ body: @Sendable (TestCluster) async throws -> Void) async throws {
        let key = try ClusterKey.generate()
        let sharing = try #require(ScopePattern("main"))
        let change = { (settings: inout NodeConfiguration) in
            settings.savedImages.registryNames = [host]
            settings.scopes.tables[sharing, default: ScopePolicy()].sharesSavedImages = true
        }
        try await TestCluster.with(count, keys: { _ in ClusterKeyRing(primary: key) }, change: change, body)
    }

    /// Runs a script on an image, or else on the client's directory, and returns `/o` with the exporter response.
    @discardableResult
    private static func build(
        _ script: String = "true", from image: String? = nil, secret: String? = nil,
        exporting attributes: [String: String] = [:], in scope: String = "", at node: Int = 0, _ cluster: TestCluster,
        change: (inout BuildRequest) -> Void = { _ in }
    ) async throws -> Outcome {
        var graph = TestGraph()
        let root =
            if let image { graph.add(.with { $0.source.identifier = "docker-image://" + image }) } else {
                graph.directory()
            }
        let step = graph.run(script, on: root, secret: secret)
        let session = cluster.session(UUID().uuidString, secrets: ["token": "marker"])
        var request = BuildRequest(reference: UUID().uuidString, session: session)
        request.identity.scope = try #require(CacheScope(scope))
        if !attributes.isEmpty { request.exporters = [ExporterRequest(type: .image, attributes: attributes)] }
        change(&request)
        let handle = try await cluster.nodes[node].builds.beginBuild(request)
        do {
            let result = try await handle.load(try graph.definition(for: step))
            // Reading would fetch the layers, and the export would then never run at another node.
            let output = attributes.isEmpty ? try await handle.readFile(result, path: "/o", range: nil) : []
            let response = try await handle.run(exporting: BuildResult(references: .single(result)))
            return (String(decoding: output, as: UTF8.self), response)
        } catch {
            await handle.abandon(reason: "\(error)")
            throw error
        }
    }

    private static func saving(_ name: String) -> [String: String] { ["save": "true", "name": name] }

    private static func expectError(_ text: String, _ body: () async throws -> Outcome) async {
        let error = await #expect(throws: (any Error).self) { try await body() }
        #expect(String(describing: error).contains(text))
    }

    @Test func `every node builds on the newest image of a tag`() async throws {
        try await Self.withCluster(3) { cluster in
            var references: [String] = []
            for text in ["one", "two"] {
                // The second build exports at the node that has the first one's result.
                for node in [0, 1] {
                    let saved = try await Self.build(
                        "echo \(text) > /o", exporting: Self.saving("app:1"), at: node, cluster)
                    let digest = try #require(saved.response["containerimage.digest"])
                    #expect(saved.response["peerbuild.saved"] == "\(Self.host)/app:1@\(digest)")
                    references.append("\(Self.host)/app@\(digest)")
                }
                #expect(try await Self.build(from: "peerbuild.internal/app:1", at: 2, cluster).output == text + "\n")
            }
            #expect(try await Self.build(from: references[0], at: 2, cluster).output == "one\n")
        }
    }

    @Test func `an image keeps the blobs of the saved image that it is built on`() async throws {
        try await Self.withCluster(2) { cluster in
            var attributes = Self.saving("base:1")
            attributes["compression"] = "zstd"
            try await Self.build("echo base > /o", exporting: attributes, cluster)
            try await Self.build(
                "echo app > /o", from: Self.host + "/base:1", exporting: Self.saving("app:1"), at: 1, cluster)
            let index = cluster.nodes[0].savedImages
            let base = try #require(try await index.image(in: "base", tagged: "1", for: .root))
            let app = try #require(try await index.image(in: "app", tagged: "1", for: .root))
            let layers = base.blobs.filter { $0.mediaType.hasSuffix("zstd") }
            #expect(!layers.isEmpty && Set(layers).isSubset(of: app.blobs))
        }
    }

    @Test func `every platform and attestation of an image is saved`() async throws {
        try await Self.withCluster(2) { cluster in
            var request = BuildRequest(reference: "platforms", session: cluster.session("platforms"))
            request.exporters = [ExporterRequest(type: .image, attributes: Self.saving("app:1"))]
            let handle = try await cluster.nodes[0].builds.beginBuild(request)
            var (references, listed) = ([String: BuildReference](), [String]())
            for architecture in ["amd64", "arm64"] {
                var graph = TestGraph()
                let root = graph.directory()
                let step = graph.run("echo \(architecture) > /o", on: root)
                references["linux/" + architecture] = try await handle.load(try graph.definition(for: step))
                listed.append(
                    #"{"ID":"linux/\#(architecture)","Platform":{"os":"linux","architecture":"\#(architecture)"}}"#)
            }
            let platforms = #"{"Platforms":[\#(listed.joined(separator: ","))]}"#
            var result = BuildResult(
                references: .platforms(references), metadata: ["refs.platforms": Array(platforms.utf8)])
            let note = Attestation(predicateType: "urn:note", contents: .bytes(Array("{}".utf8)), path: "note.json")
            result.attestations = references.mapValues { _ in [note] }
            _ = try await handle.run(exporting: result)

            let other = cluster.nodes[1]
            let image = try #require(try await other.savedImages.image(in: "app", tagged: "1", for: .root))
            func read<Document: Decodable>(_ blob: Descriptor, as type: Document.Type) throws -> Document {
                try JSONDecoder().decode(type, from: Data(other.stores.blobs.read(blob.digest)))
            }
            let index = try read(image.root, as: ImageIndex.self)
            #expect(index.manifests.map { $0.platform?.architecture } == ["amd64", "arm64", "unknown", "unknown"])
            let manifests = try index.manifests.map { try read($0, as: ImageManifest.self) }
            let needed = [image.root] + index.manifests + manifests.flatMap { [$0.config] + $0.layers }
            #expect(Set(needed.map(\.digest)) == Set(image.blobs.map(\.digest)))
            #expect(needed.allSatisfy { other.stores.blobs.contains($0.digest) })
            let built = try await Self.build(from: "peerbuild.internal/app:1", at: 1, cluster)
            #expect(built.output == Platform.host.architecture + "\n")
        }
    }

    @Test func `a push saves the own names and uploads the others`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let foreign = registry.host + "/other:1"
        try await Self.withCluster(1) { cluster in
            let names = "\(Self.host)/app:1,peerbuild.internal/app:2,\(foreign)"
            try await Self.build("echo one > /o", exporting: ["push": "true", "name": names], cluster)
            let saved = await cluster.nodes[0].savedImages.images(below: .root)
            #expect(Set(saved.map { "\($0.repository):\($0.tag ?? "")" }) == ["app:1", "app:2"])
            #expect(try await Self.build(from: foreign, cluster).output == "one\n")
        }
    }

    @Test func `a scope builds on its own images and on those that its ancestors share`() async throws {
        try await Self.withCluster(2) { cluster in
            let name = "peerbuild.internal/app:1"
            try await Self.build("echo main > /o", exporting: Self.saving(name), in: "main", cluster)
            #expect(try await Self.build(from: name, in: "main/pr", at: 1, cluster).output == "main\n")
            let own = try await Self.build("echo pr > /o", exporting: Self.saving(name), in: "main/pr", cluster)
            #expect(try await Self.build(from: name, in: "main/pr", at: 1, cluster).output == "pr\n")
            #expect(try await Self.build(from: name, in: "main", at: 1, cluster).output == "main\n")
            let pinned = try #require(own.response["peerbuild.saved"])
            await Self.expectError("not found") { try await Self.build(from: pinned, in: "main", cluster) }
            await Self.expectError("not found") { try await Self.build(from: name, in: "other", cluster) }
            await Self.expectError("not found") { try await Self.build(from: pinned, in: "main/pr/x", cluster) }
        }
    }

    @Test func `an image that derives from a secret stays in its scope`() async throws {
        try await Self.withCluster(2) { cluster in
            let (base, app) = ("peerbuild.internal/base:1", "peerbuild.internal/app:1")
            try await Self.build(
                "cat /run/secrets/token > /o", secret: "token", exporting: Self.saving(base), in: "main", cluster)
            // The second build is a cache hit.
            for node in [1, 0] {
                try await Self.build(
                    "echo app > /app", from: base, exporting: Self.saving(app), in: "main", at: node, cluster)
                for name in [base, app] {
                    await Self.expectError("not found") { try await Self.build(from: name, in: "main/pr", cluster) }
                }
            }
            #expect(try await Self.build(from: app, in: "main", cluster).output == "marker")
        }
    }

    @Test func `an image stays in its scope if its build has a proxy's password that no step uses`() async throws {
        try await Self.withCluster(1) { cluster in
            let (plain, hidden) = ("peerbuild.internal/app:plain", "peerbuild.internal/app:private")
            for (name, proxy) in [(plain, "http://proxy.test"), (hidden, "http://user:marker@proxy.test")] {
                try await Self.build("echo app > /o", exporting: Self.saving(name), in: "main", cluster) {
                    $0.attributes["build-arg:HTTPS_PROXY"] = proxy
                }
            }
            #expect(try await Self.build(from: plain, in: "main/pr", cluster).output == "app\n")
            await Self.expectError("not found") { try await Self.build(from: hidden, in: "main/pr", cluster) }
        }
    }

    @Test(arguments: ["public", "password", "secret", "unknown", "config"])
    func `an image has the mark of the builds that produced its inputs`(origin: String) async throws {
        try await Self.withCluster(1) { cluster in
            // Two linked targets. The first has ended when the image is built.
            var handles: [any BuildHandle] = []
            var inputs: [String: Pb_Definition] = [:]
            for target in ["first", "second"] {
                var request = BuildRequest(reference: target, session: cluster.session(target, secrets: ["token": "x"]))
                request.identity.scope = try #require(CacheScope("main"))
                let handle = try await cluster.nodes[0].builds.beginBuild(request)
                handles.append(handle)
                var graph = TestGraph()
                let root = graph.directory()
                let secret: String? = target == "first" && origin == "secret" ? "token" : nil
                let step = graph.run("echo \(target) > /o", on: root, secret: secret)
                let definition = try graph.definition(for: step)
                var attributes = ["input-metadata:base": "{}"]
                if target == "first", origin == "password" {
                    attributes["build-arg:HTTPS_PROXY"] = "http://user:marker@proxy.test"
                }
                if target == "second", origin == "unknown" { await handles[0].abandon(reason: "done") }
                _ = try await handle.recordingFrontend("gateway.v0", attributes: attributes, inputs: inputs) {
                    let reference = try await handle.load(definition)
                    if secret != nil { _ = try await handle.readFile(reference, path: "/o", range: nil) }
                    return BuildResult(
                        references: .single(reference), metadata: ["containerimage.config": Array("{}".utf8)])
                }
                inputs = ["base": definition]
            }
            await handles[0].abandon(reason: "done")
            let name = "peerbuild.internal/app:linked"
            try await Self.build("echo app > /o", exporting: Self.saving(name), in: "main", cluster) { [inputs] in
                $0.inputs = inputs
                // With another config, an unknown build has produced the same graph.
                let config = Data((origin == "config" ? "{ }" : "{}").utf8).base64EncodedString()
                $0.attributes["input-metadata:base"] = #"{"containerimage.config":"\#(config)"}"#
            }
            await handles[1].abandon(reason: "done")
            if origin == "public" {
                #expect(try await Self.build(from: name, in: "main/pr", cluster).output == "app\n")
            } else {
                await Self.expectError("not found") { try await Self.build(from: name, in: "main/pr", cluster) }
            }
        }
    }

    @Test func `a revocation follows FROM of saved images and stops a running save, and tags are audited`()
        async throws
    {
        try await Self.withCluster(2) { cluster in
            func save(_ name: String, from base: String? = nil, by client: String, at node: Int) async throws {
                try await Self.build(
                    "echo \(name) \(client) > /o", from: base.map { "peerbuild.internal/" + $0 },
                    exporting: Self.saving(name), at: node, cluster
                ) { $0.identity.client = client }
            }
            try await save("base:1", by: "other", at: 0)
            try await save("base:1", by: "suspect", at: 0)
            try await save("app:1", from: "base:1", by: "ci", at: 1)
            try await save("final:1", from: "app:1", by: "ci", at: 0)
            try await save("clean:1", by: "ci", at: 1)
            let audited = cluster.logs.flatMap { $0.fields(of: "audit") }
            #expect(audited.count { $0["outcome"] == "saving" } == 4)
            let moves = audited.filter { $0["outcome"] == "moving" && $0["previous"] != nil }
            #expect(
                moves.map { $0["identity"] } == ["suspect"] && moves.first?["target"]?.hasPrefix("/:base:1@") == true)

            var request = BuildRequest(reference: "running", session: cluster.session("running"))
            request.exporters = [ExporterRequest(type: .image, attributes: Self.saving("late:1"))]
            let (node, running) = (cluster.nodes[0], try await cluster.nodes[1].builds.beginBuild(request))
            var graph = TestGraph()
            let base = graph.add(.with { $0.source.identifier = "docker-image://peerbuild.internal/final:1" })
            let result = try await running.load(try graph.definition(for: base))
            try await running.evaluate(result)

            _ = await node.builds.revoke(ResultSelection(producer: .identity("suspect")))
            await Self.expectError("revoked meanwhile") {
                ("", try await running.run(exporting: BuildResult(references: .single(result))))
            }
            try await node.savedImages.removeRevoked()
            let kept = await node.savedImages.images(below: .root)
            #expect(kept.map { "\($0.repository) \($0.client)" }.sorted() == ["base other", "clean ci"])
        }
    }

    @Test func `a config cannot name other layers under a second spelling of rootfs`() async throws {
        try await Self.withCluster(1) { cluster in
            var request = BuildRequest(reference: "forged", session: cluster.session("forged"))
            request.exporters = [ExporterRequest(type: .image, attributes: Self.saving("app:1"))]
            let handle = try await cluster.nodes[0].builds.beginBuild(request)
            var graph = TestGraph()
            let root = graph.directory()
            let step = graph.run("true", on: root)
            let rootfs = #"{"type":"layers","diff_ids":["\#(Digest.of("foreign".utf8))"]}"#
            let config = #"{"os":"linux","architecture":"amd64","r\u006fotfs":\#(rootfs)}"#
            let result = BuildResult(
                references: .single(try await handle.load(try graph.definition(for: step))),
                metadata: ["containerimage.config": Array(config.utf8)])
            await Self.expectError("names other layers") { ("", try await handle.run(exporting: result)) }
            #expect(await cluster.nodes[0].savedImages.images(below: .root).isEmpty)
        }
    }

    @Test func `a base image cannot understate the size of a layer`() async throws {
        try await Self.withCluster(1) { cluster in
            let node = cluster.nodes[0]
            try await Self.build("echo one > /o", exporting: Self.saving("base:1"), cluster)
            var base = try #require(try await node.savedImages.image(in: "base", tagged: "1", for: .root))
            let text = String(decoding: try node.stores.blobs.read(base.root.digest), as: UTF8.self)
            let forged = Array(
                text.replacingOccurrences(of: "\"size\": \(base.blobs[0].size)", with: "\"size\": 1").utf8)
            base.root = Descriptor(
                mediaType: base.root.mediaType, digest: try node.stores.blobs.put(forged), size: Int64(forged.count))
            base.blobs.append(base.root)
            _ = try await node.savedImages.save([base])
            await Self.expectError("wrong size") {
                try await Self.build(from: "peerbuild.internal/base:1", exporting: Self.saving("app:1"), cluster)
            }
        }
    }

    @Test func `only a manifest's digest names an image`() async throws {
        try await Self.withCluster(1) { cluster in
            let saved = try await Self.build("echo one > /o", exporting: Self.saving("app:1"), cluster).response
            let config = try #require(saved["containerimage.config.digest"])
            let manifest = try #require(saved["containerimage.digest"])
            for name in ["app@" + config, "other@" + manifest, "app:2"] {
                await Self.expectError("not found") { try await Self.build(from: "\(Self.host)/\(name)", cluster) }
            }
        }
    }

    @Test func `a cache export to an own name is refused`() async throws {
        try await Self.withCluster(1) { cluster in
            await Self.expectError("cannot be a remote cache") {
                try await Self.build("echo one > /o", cluster) {
                    $0.cacheExports = [CacheOption(type: "registry", attributes: ["ref": Self.host + "/cache"])]
                }
            }
        }
    }
}
