import ClusterModel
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

/// Builds that save images, and builds that start from them.
@Suite(.serialized, .timeLimit(.minutes(3))) struct SavedImageBuildTests {
    private typealias Outcome = (output: String, response: [String: String])

    private static let host = "build.example:8443"

    private static func withCluster(_ count: Int, _ body: @Sendable (TestCluster) async throws -> Void) async throws {
        let key = try ClusterKey.generate()
        try await TestCluster.with(
            count, keys: { _ in ClusterKeyRing(primary: key) }, change: { $0.savedImages.registryNames = [host] }, body)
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
            let base = try #require(await index.image(in: "base", tagged: "1", for: .root))
            let app = try #require(await index.image(in: "app", tagged: "1", for: .root))
            let layers = base.blobs.filter { $0.mediaType.hasSuffix("zstd") }
            #expect(!layers.isEmpty && Set(layers).isSubset(of: app.blobs))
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

    @Test func `a scope builds on its own and its ancestors' images only`() async throws {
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
