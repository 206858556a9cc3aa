import Authorization
import CacheMap
import CacheRecords
import Cluster
import ClusterCache
import ClusterModel
import Foundation
import Interfaces
import LLB
import OCI
import RegistryFixtures
import Snapshots
import Sodium
import SwiftProtobuf
import Tasks
import Testing

@testable import Coordinator
@testable import Daemon
@testable import NodeFixtures

/// What builds in different scopes get of each other's results.
@Suite(.serialized, .timeLimit(.minutes(3))) struct ScopedRecordTests {
    /// Its output differs in every run.
    private static let stamp = "cat /proc/sys/kernel/random/uuid > /o"
    private static let secret = ["token": "marker"]

    private static func withCluster(
        _ count: Int, change: (inout NodeConfiguration) -> Void = { _ in },
        _ body: @Sendable (TestCluster) async throws -> Void
    ) async throws {
        let key = try ClusterKey.generate()
        try await TestCluster.with(count, keys: { _ in ClusterKeyRing(primary: key) }, change: change, body)
    }

    /// Builds a definition in a scope, and returns its file `/o`.
    @discardableResult
    private static func build(
        _ definition: Pb_Definition, in scope: String, at node: Int = 0, _ cluster: TestCluster,
        secrets: [String: String] = [:], reference: String = UUID().uuidString,
        change: (inout BuildRequest) -> Void = { _ in }
    ) async throws -> String {
        var request = BuildRequest(reference: reference, session: cluster.session(UUID().uuidString, secrets: secrets))
        request.identity.scope = try #require(CacheScope(scope))
        change(&request)
        let handle = try await cluster.nodes[node].builds.beginBuild(request)
        do {
            let result = try await handle.load(definition)
            let output = try await handle.readFile(result, path: "/o", range: nil)
            _ = try await handle.run(exporting: BuildResult(references: .single(result)))
            return String(decoding: output, as: UTF8.self)
        } catch {
            await handle.abandon(reason: "\(error)")
            throw error
        }
    }

    static func copy(_ path: String, of input: Pb_Input) -> Pb_Op {
        var action = Pb_FileAction()
        (action.input, action.secondaryInput) = (-1, 0)
        action.copy = .with {
            ($0.src, $0.dest, $0.mode, $0.timestamp, $0.dirCopyContents) = (path, path, -1, -1, true)
        }
        return .with { ($0.inputs, $0.file.actions) = ([input], [action]) }
    }

    /// A step, and a second one on top of it; with `isCopied`, a copy of the step's file instead.
    private static func definition(
        _ script: String = stamp, secret: String? = nil, isCopied: Bool = false, ignoresCache: Bool = false
    ) throws -> Pb_Definition {
        var graph = TestGraph()
        // Remote caches can match a copy of the client's directory, but not the directory itself.
        let directory = graph.directory()
        let root = graph.add(copy("/", of: directory))
        let step = graph.run(script, on: root, secret: secret)
        let target = isCopied ? graph.add(copy("/o", of: step)) : graph.run("echo done > /done", on: step)
        var definition = try graph.definition(for: target)
        if ignoresCache { definition.metadata[step.digest] = .with { $0.ignoreCache = true } }
        return definition
    }

    private static func expectMissingSecret(_ body: () async throws -> String) async {
        let error = await #expect(throws: (any Error).self) { try await body() }
        #expect(String(describing: error).contains("token"))
    }

    @Test(arguments: [false, true])
    func `a scope reads its ancestors, and no other scope reads it`(isCopied: Bool) async throws {
        try await Self.withCluster(2) { cluster in
            let definition = try Self.definition(isCopied: isCopied)
            let main = try await Self.build(definition, in: "shop/main", cluster)
            let executed = await cluster.executed()
            #expect(try await Self.build(definition, in: "shop/main/pr-7", at: 1, cluster) == main)
            #expect(await cluster.executed() == executed)
            var outputs: Set = [main]
            for scope in ["shop/other", "blog", "shop", ""] {
                let output = try await Self.build(definition, in: scope, at: 1, cluster)
                #expect(outputs.insert(output).inserted, "\(scope) got the result of another scope")
            }
        }
    }

    @Test func `concurrent builds share a step only within their scope`() async throws {
        try await Self.withCluster(2) { cluster in
            let definition = try Self.definition("sleep 1; " + Self.stamp)
            async let first = Self.build(definition, in: "shop", cluster)
            async let second = Self.build(definition, in: "shop", at: 1, cluster)
            async let other = Self.build(definition, in: "blog", cluster)
            let outputs = try await [first, second, other]
            #expect(outputs[0] == outputs[1] && outputs[0] != outputs[2])
        }
    }

    @Test(arguments: [false, true])
    func `--no-cache replaces results for its scope and the descendants only`(isCopied: Bool) async throws {
        try await Self.withCluster(2) { cluster in
            let cached = try Self.definition(isCopied: isCopied)
            let uncached = try Self.definition(isCopied: isCopied, ignoresCache: true)
            let main = try await Self.build(cached, in: "main", cluster)
            let own = try await Self.build(uncached, in: "main/pr", at: 1, cluster)
            #expect(own != main)
            for node in 0..<2 {
                #expect(try await Self.build(cached, in: "main", at: node, cluster) == main)
                #expect(try await Self.build(cached, in: "main/pr", at: node, cluster) == own)
            }
            let refreshed = try await Self.build(uncached, in: "main", cluster)
            #expect(try await Self.build(cached, in: "main/pr", at: 1, cluster) == refreshed)
        }
    }

    @Test func `another scope's build reference does not lead to that build's run`() async throws {
        try await Self.withCluster(2) { cluster in
            let definition = try Self.definition(ignoresCache: true)
            let planted = try await Self.build(definition, in: "main/pr", cluster, reference: "same") {
                $0.client.keepsReference = true
            }
            let main = try await Self.build(definition, in: "main", at: 1, cluster, reference: "same") {
                ($0.client.keepsReference, $0.client.hasFailedOver) = (true, true)
            }
            #expect(main != planted)
        }
    }

    @Test func `an imported result stays in the scope that imported it`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let cache = CacheOption(type: "registry", attributes: ["ref": registry.host + "/cache:1"])
        try await Self.withCluster(1) { cluster in
            let definition = try Self.definition()
            let foreign = try await Self.build(definition, in: "blog", cluster) { $0.cacheExports = [cache] }
            #expect(try await Self.build(definition, in: "main/pr", cluster) { $0.cacheImports = [cache] } == foreign)
            #expect(try await Self.build(definition, in: "main/pr", cluster) == foreign)
            #expect(try await Self.build(definition, in: "main", cluster) != foreign)
        }
    }

    @Test(arguments: [false, true], [false, true])
    func `a child gets nothing that derives from a secret, even from records without a marker`(
        isCopied: Bool, hasMarkers: Bool
    ) async throws {
        try await Self.withCluster(1) { cluster in
            let definition = try Self.definition("cat /run/secrets/token > /o", secret: "token", isCopied: isCopied)
            try await Self.build(definition, in: "", cluster, secrets: Self.secret)
            let store = cluster.nodes[0].store
            let marked = try store.leastRecentlyUsed(.max).filter(\.lineage.isSecret)
            #expect(marked.count == 2)
            for var record in marked where !hasMarkers {
                record.lineage = Lineage(record.lineage.runs)
                try store.store(record, aliases: try store.aliases(of: record.key))
            }
            #expect(try await Self.build(definition, in: "", cluster) == "marker")
            await Self.expectMissingSecret { try await Self.build(definition, in: "pr", cluster) }
        }
    }

    @Test func `a step gets no secret from the client of another scope that runs the same step`() async throws {
        try await Self.withCluster(1) { cluster in
            let definition = try Self.definition("sleep 1; cat /run/secrets/token > /o", secret: "token")
            async let main = Self.build(definition, in: "main", cluster, secrets: Self.secret)
            async let child: Void = Self.expectMissingSecret {
                try await Self.build(definition, in: "main/pr", cluster)
            }
            await Self.expectMissingSecret { try await Self.build(definition, in: "blog", cluster) }
            await child
            let output = try await main
            #expect(output == "marker")
        }
    }

    @Test func `a child does not get the result of a step with an SSH agent`() async throws {
        try await Self.withCluster(1) { cluster in
            var graph = TestGraph()
            let root = graph.directory()
            let step = graph.run(Self.stamp, on: root) {
                $0.exec.mounts.append(
                    .with {
                        ($0.dest, $0.input, $0.output, $0.mountType) = ("/run/agent", -1, -1, .ssh)
                        ($0.sshopt.id, $0.sshopt.optional) = ("default", true)
                    })
            }
            let definition = try graph.definition(for: step)
            let main = try await Self.build(definition, in: "main", cluster)
            #expect(try await Self.build(definition, in: "main", cluster) == main)
            #expect(try await Self.build(definition, in: "main/pr", cluster) != main)
        }
    }

    @Test func `a child does not get a marked result whose definition shows no secret`() async throws {
        try await Self.withCluster(1) { cluster in
            let definition = try Self.definition()
            let main = try await Self.build(definition, in: "main", cluster)
            let store = cluster.nodes[0].store
            for var record in try store.leastRecentlyUsed(.max) {
                record.lineage.markSecret()
                try store.store(record)
            }
            #expect(try await Self.build(definition, in: "main", cluster) == main)
            #expect(try await Self.build(definition, in: "main/pr", cluster) != main)
        }
    }

    @Test func `share-secret-results applies to the scope that wrote a result`() async throws {
        let pattern = try #require(ScopePattern("shop"))
        var policy = ScopePolicy()
        policy.sharesSecretResults = true
        try await Self.withCluster(1, change: { $0.scopes.tables[pattern] = policy }) { cluster in
            let shared = try Self.definition(secret: "token")
            let output = try await Self.build(shared, in: "shop", cluster, secrets: Self.secret)
            #expect(try await Self.build(shared, in: "shop/main/pr", cluster) == output)
            let own = try Self.definition("echo main > /o", secret: "token")
            try await Self.build(own, in: "shop/main", cluster, secrets: Self.secret)
            await Self.expectMissingSecret { try await Self.build(own, in: "shop/main/pr", cluster) }
        }
    }

    @Test func `a child that skips a secret stage cannot export the parent's result of it`() async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let minimal = CacheOption(type: "registry", attributes: ["ref": registry.host + "/cache:min"])
        let full = CacheOption(type: "registry", attributes: ["ref": registry.host + "/cache:max", "mode": "max"])
        try await Self.withCluster(1) { cluster in
            let copied = try Self.definition(secret: "token", isCopied: true)
            try await Self.build(copied, in: "main", cluster, secrets: Self.secret) { $0.cacheExports = [minimal] }
            try await Self.build(copied, in: "main/pr", cluster) {
                ($0.cacheImports, $0.cacheExports) = ([minimal], [full])
            }
            await Self.expectMissingSecret {
                try await Self.build(try Self.definition(secret: "token"), in: "main/pr", cluster) {
                    $0.cacheImports = [full]
                }
            }
        }
    }

    @Test func `after a partition, each scope converges on its own earliest result`() async throws {
        try await Self.withCluster(2) { cluster in
            let (first, second, key) = (cluster.nodes[0], cluster.nodes[1], CacheKey(Digest.of([1])))
            let (main, pull) = (try #require(CacheScope("main")), try #require(CacheScope("main/pr")))
            // Both sides have run the step in both scopes, and the pull request was the earliest.
            var layers: [Digest] = []
            for (node, scope) in [(first, pull), (first, main), (second, main), (second, pull)] {
                let directory = "\(cluster.root)/result\(layers.count)"
                try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
                try Data(directory.utf8).write(to: URL(fileURLWithPath: directory + "/o"))
                var layer = try node.stores.snapshots.importDirectory(directory)
                layers.append(layer.id)
                layer.created = Int64(layers.count)
                var record = CacheRecord(
                    key: key.scoped(scope), canonicalKey: key, outputs: [LayerChain([layer])],
                    created: UnixTime.seconds, lastUsed: UnixTime.seconds, cost: 1, description: "step")
                record.scope = scope
                try node.store.store(record)
            }
            let request = Peerbuild_Peer_V1_ReconcileRequest.with { $0.ageSeconds = 600 }
            let _: Google_Protobuf_Empty = try await first.cluster.call(.reconcile, at: second.selfID, request)
            for (scope, layer) in [(pull, layers[0]), (main, layers[1])] {
                for node in cluster.nodes {
                    try await TestCluster.wait("the node has the earliest result of \(scope)") {
                        let record = try node.store.record(for: key.scoped(scope))
                        return record?.scope == scope && record?.outputs.layers.first?.id == layer
                    }
                    #expect(try node.store.record(for: key) == nil)
                }
            }
        }
    }

    @Test func `a checkpoint keeps the scope of its results`() async throws {
        try await Self.withCluster(2, change: { if $0.name == "n1" { $0.worker.slots = 0 } }) { cluster in
            let definition = try Self.definition("sleep 1.1; " + Self.stamp)
            let main = try await Self.build(definition, in: "main", cluster) { $0.client.hasOtherNodes = true }
            let store = cluster.nodes[1].store
            try await TestCluster.wait("the peer has the slow step's result") {
                try store.leastRecentlyUsed(.max).contains { $0.cost >= 1 }
            }
            #expect(try store.leastRecentlyUsed(.max).allSatisfy { $0.scope.path == "main" })
            #expect(try await Self.build(definition, in: "blog", at: 1, cluster) != main)
        }
    }

    @Test func `a drain keeps the scope of the results that it moves`() async throws {
        try await Self.withCluster(2) { cluster in
            let definition = try Self.definition()
            let main = try await Self.build(definition, in: "main", cluster)
            try await cluster.nodes[1].drain(node: "n0", within: nil) { _ in }
            let moved = try cluster.nodes[1].store.leastRecentlyUsed(.max)
            #expect(moved.count == 3 && moved.allSatisfy { $0.scope.path == "main" && !$0.isBuildSpecific })
            #expect(try await Self.build(definition, in: "main/pr", at: 1, cluster) == main)
        }
    }
}
