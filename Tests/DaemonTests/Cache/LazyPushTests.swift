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

/// Pushes that leave layers in the registry.
@Suite(.serialized, .timeLimit(.minutes(3))) struct LazyPushTests {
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

    /// Pushes a definition as `name` and returns the digest; with `evaluates`, the client needs the result first.
    private static func push(
        _ definition: Pb_Definition, as name: String, in cluster: TestCluster, config: [UInt8]? = nil,
        evaluates: Bool = false, change: (inout BuildRequest) throws -> Void = { _ in }
    ) async throws -> String? {
        let id = String(name.suffix(5).filter(\.isLetter))
        var request = BuildRequest(reference: id, session: cluster.session(id))
        request.exporters = [ExporterRequest(type: "image", attributes: ["name": name, "push": "true"])]
        try change(&request)
        let handle = try await cluster.nodes[0].builds.beginBuild(request)
        let reference = try await handle.load(definition)
        if evaluates { try await handle.evaluate(reference) }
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
                definition, as: pushed.host + "/app:again", in: cluster, evaluates: true, change: change)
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
                definition, as: pushed.host + "/app:again", in: cluster, config: pushed.config, evaluates: true,
                change: change)
            #expect(blobs.contains(pushed.layer))
            #expect(mounted != nil && mounted == pulled)
        }
    }
}
