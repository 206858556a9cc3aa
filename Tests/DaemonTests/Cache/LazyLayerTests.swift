import ClusterModel
import ContentStore
import Foundation
import Interfaces
import LLB
import Logging
import OCI
import Registry
import RegistryFixtures
import SwiftProtobuf
import Testing

@testable import Coordinator
@testable import Daemon
@testable import NodeFixtures

/// Exports that leave layers in the registry.
@Suite(.serialized, .timeLimit(.minutes(3))) struct LazyLayerTests {
    /// An image of one layer that another cluster has pushed, with its cache.
    private struct Pushed: Sendable {
        var host: String
        var layer: Digest
        var config: [UInt8]

        var cache: CacheOption { CacheOption(type: "registry", attributes: ["ref": host + "/cache:1"]) }
    }

    /// A copy of the client's directory on scratch; with `base`, it is merged onto that image.
    private static func definition(path: String, on base: String? = nil) throws -> Pb_Definition {
        var action = Pb_FileAction()
        (action.input, action.secondaryInput) = (-1, 0)
        action.copy.src = "/"
        action.copy.dest = path
        action.copy.dirCopyContents = true
        action.copy.createDestPath = true
        action.copy.mode = -1
        action.copy.timestamp = -1
        var graph = TestGraph()
        var copy = Pb_Op()
        copy.inputs = [graph.directory()]
        copy.file.actions = [action]
        let layer = graph.add(copy)
        guard let base else { return try graph.definition(for: layer) }
        let image = graph.add(.with { $0.source.identifier = "docker-image://" + base })
        var merge = Pb_Op()
        merge.inputs = [image, layer]
        merge.merge.inputs = [.with { $0.input = 0 }, .with { $0.input = 1 }]
        let merged = graph.add(merge)
        return try graph.definition(for: merged)
    }

    /// Pushes a definition as `name` and returns the digest; with `reads`, the client reads the result first.
    private static func push(
        _ definition: Pb_Definition, as name: String, in cluster: TestCluster, config: [UInt8]? = nil,
        reads: Bool = false, change: (inout BuildRequest) throws -> Void = { _ in }
    ) async throws -> String? {
        let id = String(name.suffix(5).filter(\.isLetter))
        var request = BuildRequest(reference: id, session: cluster.session(id))
        request.exporters = [ExporterRequest(type: "image", attributes: ["name": name, "push": "true"])]
        try change(&request)
        let handle = try await cluster.nodes[0].builds.beginBuild(request)
        let reference = try await handle.load(definition)
        if reads { _ = try await handle.stat(reference, path: "/base") }
        var result = BuildResult(references: .single(reference))
        result.metadata["containerimage.config"] = config
        result.metadata["containerimage.base.config"] = config
        return try await handle.run(exporting: result)["containerimage.digest"]
    }

    private static func seed(_ registry: DockerRegistry) async throws -> Pushed {
        let host = registry.host
        try await TestCluster.with(1) { cluster in
            _ = try await push(try definition(path: "/base"), as: host + "/base:seeds", in: cluster) {
                $0.cacheExports = [CacheOption(type: "registry", attributes: ["ref": host + "/cache:1"])]
            }
        }
        let client = RegistryClient(configuration: RegistryConfiguration(), logger: Logger(label: "test"))
        defer { client.shutdown() }
        let repository = client.repository(
            of: try Reference(parsing: host + "/base:seeds"), credentials: AnonymousCredentials())
        let bytes = try await repository.manifest(try await repository.resolve().digest).bytes
        let manifest = try JSONDecoder().decode(ImageManifest.self, from: Data(bytes))
        let layer = try #require(manifest.layers.first)
        return Pushed(host: host, layer: layer.digest, config: try await repository.readBlob(manifest.config))
    }

    @Test(arguments: ["", "team"])
    func `a cache hit is pushed without a download, unless a scope lacks the proof`(path: String) async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let pushed = try await Self.seed(registry)
        let scope = try #require(CacheScope(path))
        let definition = try Self.definition(path: "/base")
        let change: @Sendable (inout BuildRequest) -> Void = {
            $0.cacheImports = [pushed.cache]
            $0.identity.scope = scope
        }
        try await TestCluster.with(1) { cluster in
            let blobs = cluster.nodes[0].parts.blobs
            let mounted = try await Self.push(definition, as: pushed.host + "/app:first", in: cluster, change: change)
            #expect(blobs.contains(pushed.layer) == !scope.isRoot)
            let loaded = try await Self.push(
                definition, as: pushed.host + "/app:again", in: cluster, reads: true, change: change)
            #expect(blobs.contains(pushed.layer))
            #expect(mounted != nil && mounted == loaded)
            #expect(await cluster.executed() == 0)
        }
    }

    @Test(arguments: ["", "team"])
    func `a merge is pushed without its base, unless a scope lacks the proof`(path: String) async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let pushed = try await Self.seed(registry)
        let scope = try #require(CacheScope(path))
        let definition = try Self.definition(path: "/top", on: pushed.host + "/base:seeds")
        let change: @Sendable (inout BuildRequest) -> Void = { $0.identity.scope = scope }
        try await TestCluster.with(1) { cluster in
            let blobs = cluster.nodes[0].parts.blobs
            let mounted = try await Self.push(
                definition, as: pushed.host + "/app:first", in: cluster, config: pushed.config, change: change)
            #expect(blobs.contains(pushed.layer) == !scope.isRoot)
            let pulled = try await Self.push(
                definition, as: pushed.host + "/app:again", in: cluster, config: pushed.config, reads: true,
                change: change)
            #expect(blobs.contains(pushed.layer))
            #expect(mounted != nil && mounted == pulled)
        }
    }

    @Test func `a cluster stays warm when the imported cache is removed`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let (pushed, definition) = (try await Self.seed(registry), try Self.definition(path: "/base"))
        try await TestCluster.with(2) { cluster in
            _ = try await Self.push(definition, as: pushed.host + "/app:first", in: cluster) {
                $0.cacheImports = [pushed.cache]
            }
            _ = try await Self.push(definition, as: pushed.host + "/app:again", in: cluster)
            #expect(await cluster.executed() == 0)
        }
    }

    /// As in BuildKit v0.33, a build that shares the result needs no `--cache-from` of its own.
    @Test func `a lazy hit is loaded after the build that imported it has ended`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let (pushed, definition) = (try await Self.seed(registry), try Self.definition(path: "/base"))
        try await TestCluster.with(1) { cluster in
            let (node, session) = (cluster.nodes[0], cluster.session("both"))
            var request = BuildRequest(reference: "first", session: session)
            request.cacheImports = [pushed.cache]
            let first = try await node.builds.beginBuild(request)
            try await first.evaluate(first.load(definition))
            let second = try await node.builds.beginBuild(BuildRequest(reference: "second", session: session))
            let reference = try await second.load(definition)
            try await second.evaluate(reference)
            await first.abandon(reason: "test")
            #expect(!node.parts.blobs.contains(pushed.layer))
            _ = try await second.stat(reference, path: "/base")
            await second.abandon(reason: "test")
            #expect(await cluster.executed() == 0)
        }
    }

    @Test func `a push runs the step if the cache of its lazy hit has gone`() async throws {
        let (registry, other) = (try await DockerRegistry.start(), try await DockerRegistry.start())
        defer { for each in [registry, other] { each.stop() } }
        let pushed = try await Self.seed(registry)
        try await TestCluster.with(1) { cluster in
            var request = BuildRequest(reference: "one", session: cluster.session("one"))
            request.cacheImports = [pushed.cache]
            request.exporters = [
                ExporterRequest(type: "image", attributes: ["name": other.host + "/app", "push": "true"])
            ]
            let build = try await cluster.nodes[0].builds.beginBuild(request)
            let reference = try await build.load(Self.definition(path: "/base"))
            try await build.evaluate(reference)
            #expect(await cluster.executed() == 0)
            try FileManager.default.removeItem(atPath: registry.directory + "/data/docker/registry/v2/blobs")
            _ = try await build.run(exporting: BuildResult(references: .single(reference)))
            #expect(await cluster.executed() == 1)
        }
    }

    @Test(arguments: ["registry", "inline"], [false, true])
    func `a cache is exported without a download, and gives a hit`(type: String, isMerged: Bool) async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let pushed = try await Self.seed(registry)
        let definition = try Self.definition(
            path: isMerged ? "/top" : "/base", on: isMerged ? pushed.host + "/base:seeds" : nil)
        let name = pushed.host + "/app:first"
        let cache = CacheOption(
            type: "registry", attributes: ["ref": type == "inline" ? name : pushed.host + "/second:1", "mode": "max"])
        try await TestCluster.with(1) { cluster in
            _ = try await Self.push(definition, as: name, in: cluster, config: pushed.config) {
                $0.cacheImports = [pushed.cache]
                $0.cacheExports = [type == "inline" ? CacheOption(type: type, attributes: [:]) : cache]
                $0.exporters.append(
                    ExporterRequest(type: "image", attributes: ["name": pushed.host + "/more:1", "push": "true"]))
            }
            #expect(!cluster.nodes[0].parts.blobs.contains(pushed.layer))
        }
        try await TestCluster.with(1) { cluster in
            _ = try await Self.push(definition, as: pushed.host + "/app:again", in: cluster, reads: true) {
                $0.cacheImports = [cache]
            }
            #expect(await cluster.executed() == 0)
        }
    }

    @Test(arguments: [[:], ["compression": "zstd", "force-compression": "true"]])
    func `a push to another registry has the same digest as after a pull`(attributes: [String: String]) async throws {
        let (registry, other) = (try await DockerRegistry.start(), try await DockerRegistry.start())
        defer { for each in [registry, other] { each.stop() } }
        let pushed = try await Self.seed(registry)
        let definition = try Self.definition(path: "/top", on: pushed.host + "/base:seeds")
        try await TestCluster.with(1) { cluster in
            var digests: [String?] = []
            for tag in ["first", "again"] {
                let name = "\(other.host)/app:\(tag)"
                let all = attributes.merging(["name": name, "push": "true"]) { $1 }
                let digest = try await Self.push(
                    definition, as: name, in: cluster, config: pushed.config, reads: tag == "again"
                ) {
                    $0.exporters = [ExporterRequest(type: "image", attributes: all)]
                }
                digests.append(digest)
            }
            #expect(digests[0] != nil && digests[0] == digests[1])
        }
    }
}
