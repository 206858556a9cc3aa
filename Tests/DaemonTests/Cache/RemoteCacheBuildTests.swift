import ClusterModel
import ContentStore
import Foundation
import Interfaces
import LLB
import Logging
import OCI
import Registry
import RegistryFixtures
import RemoteCache
import Sodium
import SwiftProtobuf
import Tasks
import Testing

@testable import Coordinator
@testable import Daemon
@testable import NodeFixtures

/// Exporting and importing remote caches in real builds.
@Suite(.serialized, .timeLimit(.minutes(3))) struct RemoteCacheBuildTests {
    /// A copy of the client's directory, and a step on it whose output differs each time.
    ///
    /// With `asStage`, only the step's file is in the result.
    private static func definition(asStage: Bool = false) throws -> Pb_Definition {
        var graph = TestGraph()
        let directory = graph.directory()
        let copy = graph.add(
            .with {
                $0.inputs = [directory]
                $0.file.actions = [
                    .with {
                        $0.input = -1
                        $0.secondaryInput = 0
                        $0.copy.src = "/"
                        $0.copy.dest = "/"
                        $0.copy.dirCopyContents = true
                        $0.copy.mode = -1
                        $0.copy.timestamp = -1
                    }
                ]
            })
        let step = graph.run("cat /proc/sys/kernel/random/uuid > /stamp", on: copy)
        guard asStage else { return try graph.definition(for: step) }
        let file = graph.add(
            .with {
                $0.inputs = [step]
                $0.file.actions = [
                    .with {
                        $0.input = -1
                        $0.secondaryInput = 0
                        $0.copy.src = "/stamp"
                        $0.copy.dest = "/stamp"
                        $0.copy.mode = -1
                        $0.copy.timestamp = -1
                    }
                ]
            })
        return try graph.definition(for: file)
    }

    @Test func `an inline cache has records for all layers of its image`() async throws {
        try await TestCluster.with(1) { cluster in
            var request = BuildRequest(reference: "one", session: cluster.session("one"))
            request.cacheExports = [CacheOption(type: "inline", attributes: [:])]
            let node = cluster.nodes[0]
            let build = try #require(try await node.builds.beginBuild(request) as? Build)
            let result = BuildResult(references: .single(try await build.load(try Self.definition())))
            let exports = try RemoteCacheExports(build: build)
            let json = try #require(
                try await exports.inlining(result, of: build.trees(of: result, lazily: true)).metadata[
                    "containerimage.inlinecache"])
            let config = try CacheConfig(inlineRecords: json, layers: [Digest.of([1]), Digest.of([2])])
            // The content of the client's directory, the copy that is keyed by it, and the step on top.
            #expect(config.records.count == 3)
            #expect(config.records.flatMap(\.results).map(\.layer).sorted() == [0, 1])
            await build.abandon(reason: "test")
        }
    }

    @Test func `an unsupported cache backend is refused by name`() async throws {
        try await TestCluster.with(1) { cluster in
            var request = BuildRequest(reference: "one", session: cluster.session("one"))
            request.cacheExports = [CacheOption(type: "azblob", attributes: [:])]
            let build = try await cluster.nodes[0].builds.beginBuild(request)
            let error = await #expect(throws: (any Error).self) {
                try await build.run(exporting: BuildResult(references: .none))
            }
            #expect("\(String(describing: error))".contains("azblob"))
        }
    }

    private struct Outcome {
        /// The step's output.
        var stamp: [UInt8]
        /// The number of executed operations.
        var executed: UInt64
        /// The digest of the exported image.
        var digest: String?
        /// The sources of results whose costs were compared.
        var places: [String]
    }

    /// Runs the build on a fresh cluster, and pushes an image if it has a name.
    private static func build(
        exporting exports: [CacheOption] = [], importing imports: [CacheOption] = [], image: String? = nil,
        asStage: Bool = false
    ) async throws -> Outcome {
        let outcome = Promise<Outcome>()
        try await TestCluster.with(1) { cluster in
            var request = BuildRequest(reference: "one", session: cluster.session("one"))
            request.cacheExports = exports
            request.cacheImports = imports
            request.exporters = [image].compactMap(\.self).map {
                ExporterRequest(type: "image", attributes: ["name": $0, "push": "true"])
            }
            let handle = try await cluster.nodes[0].builds.beginBuild(request)
            let reference = try await handle.load(try definition(asStage: asStage))
            let stamp = try await handle.readFile(reference, path: "stamp", range: nil)
            let response = try await handle.run(exporting: BuildResult(references: .single(reference)))
            let report = await cluster.nodes[0].report(ofBuild: "one")
            outcome.fulfil(
                Outcome(
                    stamp: stamp, executed: await cluster.executed(), digest: response["containerimage.digest"],
                    places: report?.vertices.flatMap(\.candidates).map(\.node) ?? []))
        }
        return try await outcome.value
    }

    private static func option(_ registry: DockerRegistry, _ attributes: [String: String] = [:]) -> CacheOption {
        CacheOption(type: "registry", attributes: attributes.merging(["ref": registry.host + "/cache:1"]) { $1 })
    }

    @Test func `a registry cache lets another cluster skip all steps`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let first = try await Self.build(exporting: [Self.option(registry, ["mode": "max"])])
        #expect(first.executed == 2)
        let second = try await Self.build(importing: [Self.option(registry)])
        #expect(second.executed == 0)
        // That cluster has never run the step, so only the download has an estimate.
        #expect(second.places == [registry.host + "/cache:1"])
        #expect(second.stamp == first.stamp)
    }

    /// Exports a cache, and returns the build's outcome with the cache's documents.
    private static func export(
        to registry: DockerRegistry
    ) async throws -> (Outcome, manifest: [UInt8], config: [UInt8]) {
        let first = try await Self.build(exporting: [Self.option(registry, ["mode": "max"])])
        let client = RegistryClient(configuration: RegistryConfiguration(), logger: Logger(label: "test"))
        defer { client.shutdown() }
        let repository = client.repository(
            of: try Reference(parsing: registry.host + "/cache:1"), credentials: AnonymousCredentials())
        let manifest = try await repository.manifest(try await repository.resolve().digest).bytes
        let config = try await repository.readBlob(
            try JSONDecoder().decode(ImageManifest.self, from: Data(manifest)).config)
        return (first, manifest, config)
    }

    @Test(arguments: [404, 503], ["", "shop"])
    func `a build waits once for an unavailable cache, but tries each result if blobs are missing`(
        status: Int, scope: String
    ) async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let (_, manifest, config) = try await Self.export(to: registry)
        try await LoopbackHTTPServer.withHostileRegistry(manifest: manifest, blobs: [config], otherwise: status) {
            cache in
            try await TestCluster.with(1) { cluster in
                var request = BuildRequest(reference: "one", session: cluster.session("one"))
                request.identity.scope = try #require(CacheScope(scope))
                request.cacheImports = [CacheOption(type: "registry", attributes: ["ref": cache])]
                let (handle, screen) = (try await cluster.nodes[0].builds.beginBuild(request), Screen())
                async let shown: Void = screen.read(handle.events())
                _ = try await handle.readFile(handle.load(Self.definition()), path: "stamp", range: nil)
                await handle.abandon(reason: "test")
                await shown
                #expect(screen.warnings.count { $0.contains("cannot load from the cache") } == (status == 404 ? 2 : 1))
            }
        }
    }

    @Test func `a cache that lacks its layers does not get those that another scope has imported`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let (first, manifest, config) = try await Self.export(to: registry)
        try await LoopbackHTTPServer.withHostileRegistry(manifest: manifest, blobs: [config]) { hostile in
            try await TestCluster.with(1) { cluster in
                // The root scope uses the stored layers, but does not pass them on.
                for (scope, cache) in [("a", registry.host + "/cache:1"), ("", hostile), ("b", hostile)] {
                    var identity = BuildIdentity(id: BuildID("in" + scope))
                    identity.scope = try #require(CacheScope(scope))
                    var request = BuildRequest(identity, session: cluster.session("in" + scope))
                    request.cacheImports = [CacheOption(type: "registry", attributes: ["ref": cache])]
                    let handle = try await cluster.nodes[0].builds.beginBuild(request)
                    let reference = try await handle.load(try Self.definition())
                    let stamp = try await handle.readFile(reference, path: "stamp", range: nil)
                    #expect((stamp == first.stamp) == (scope != "b"))
                    await handle.abandon(reason: "test")
                }
            }
        }
    }

    @Test func `a scoped build does not export a stored layer that its imported cache only names`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        _ = try await Self.build(exporting: [Self.option(registry, ["mode": "max"])], asStage: true)
        let client = RegistryClient(configuration: RegistryConfiguration(), logger: Logger(label: "test"))
        defer { client.shutdown() }
        let open = { @Sendable (name: String) in
            client.repository(of: try Reference(parsing: name), credentials: AnonymousCredentials())
        }
        let repository = try open(registry.host + "/cache:1")
        let manifest = try await repository.manifest(try await repository.resolve().digest).bytes
        let document = try JSONDecoder().decode(ImageManifest.self, from: Data(manifest))
        // The largest layer is the base of the stage, which the build skips and only copies to its own cache.
        let base = try #require(document.layers.max { $0.size < $1.size })
        let hidden = try await repository.readBlob(base, bytesMax: Int(base.size))
        var served: [[UInt8]] = []
        for blob in [document.config] + document.layers where blob.digest != base.digest {
            served.append(try await repository.readBlob(blob))
        }
        try await LoopbackHTTPServer.withHostileRegistry(manifest: manifest, blobs: served) { hostile in
            try await TestCluster.with(1) { cluster in
                try cluster.nodes[0].parts.blobs.put(hidden, expected: base.digest)
                // The root scope is trusted with all stored blobs.
                for scope in ["b", ""] {
                    let target = "\(registry.host)/copy\(scope):1"
                    var request = BuildRequest(reference: "of" + scope, session: cluster.session("of" + scope))
                    request.identity.scope = try #require(CacheScope(scope))
                    request.cacheImports = [CacheOption(type: "registry", attributes: ["ref": hostile])]
                    request.cacheExports = [CacheOption(type: "registry", attributes: ["ref": target, "mode": "max"])]
                    let handle = try await cluster.nodes[0].builds.beginBuild(request)
                    let reference = try await handle.load(try Self.definition(asStage: true))
                    _ = try await handle.run(exporting: BuildResult(references: .single(reference)))
                    let copied = try? await open(target).blob(base.digest)
                    #expect((copied != nil) == scope.isEmpty)
                }
            }
        }
    }

    @Test func `a cache is exported by the node that holds the layers`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let key = try ClusterKey.generate()
        try await TestCluster.with(2, keys: { _ in ClusterKeyRing(primary: key) }) { cluster in
            let coordinator = cluster.nodes[0]
            try await coordinator.setDraining(node: "n0", true)
            var request = BuildRequest(reference: "one", session: cluster.session("one"))
            request.cacheExports = [Self.option(registry, ["mode": "max"])]
            let handle = try await coordinator.builds.beginBuild(request)
            let reference = try await handle.load(try Self.definition())
            _ = try await handle.run(exporting: BuildResult(references: .single(reference)))
            #expect(await coordinator.counters().verticesExecuted == 0)
            #expect(await coordinator.counters().layerBytesPulled == 0)
        }
        #expect(try await Self.build(importing: [Self.option(registry)]).executed == 0)
    }

    @Test func `a re-exported cache keeps the results that the build did not need`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let next = CacheOption(type: "registry", attributes: ["ref": registry.host + "/next:1", "mode": "max"])
        let first = try await Self.build(exporting: [Self.option(registry, ["mode": "max"])], asStage: true)
        let second = try await Self.build(exporting: [next], importing: [Self.option(registry)], asStage: true)
        #expect(second.executed == 0)
        let third = try await Self.build(importing: [next])
        #expect(third.executed == 0)
        #expect(third.stamp == first.stamp)
    }

    @Test func `a min-mode cache that has the final result skips an intermediate stage`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let first = try await Self.build(exporting: [Self.option(registry)], asStage: true)
        #expect(first.executed == 3)
        let second = try await Self.build(importing: [Self.option(registry)], asStage: true)
        #expect(second.executed == 0)
        #expect(second.stamp == first.stamp)
    }

    @Test func `an inline cache rebuilds an image with the same digest`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let name = registry.host + "/image:1"
        let inline = CacheOption(type: "inline", attributes: [:])
        let first = try await Self.build(exporting: [inline], image: name)
        let image = CacheOption(type: "registry", attributes: ["ref": name])
        let second = try await Self.build(exporting: [inline], importing: [image], image: name)
        #expect(second.executed == 0)
        #expect(second.digest != nil)
        #expect(second.digest == first.digest)
    }

    @Test func `a build that imports a missing cache runs all its steps`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        #expect(try await Self.build(importing: [Self.option(registry)]).executed == 2)
    }

    @Test func `a failed cache export fails the build unless errors are ignored`() async throws {
        let registry = try await DockerRegistry.start()
        registry.stop()
        await #expect(throws: (any Error).self) { try await Self.build(exporting: [Self.option(registry)]) }
        #expect(try await Self.build(exporting: [Self.option(registry, ["ignore-error": "true"])]).executed == 2)
    }
}
