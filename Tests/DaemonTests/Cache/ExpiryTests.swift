import Authorization
import ClusterModel
import Foundation
import Interfaces
import LLB
import OCI
import Sodium
import SwiftProtobuf
import Testing
import Wire

@testable import Cluster
@testable import Coordinator
@testable import Daemon
@testable import NodeFixtures

/// Expiry and revocation of results in real builds.
@Suite(.serialized, .timeLimit(.minutes(3))) struct ExpiryTests {
    private static let random = "cat /proc/sys/kernel/random/uuid"
    /// Every earlier result is older than this.
    private static let instant = "1ns"

    /// Builds a step with a random output and one that derives from it, and returns that output.
    private static func build(
        _ reference: String, at node: Int, _ cluster: TestCluster, ttl: String? = nil, scope: String = "",
        script: String = "\(random) > /value", last: String = "cat /value > /out",
        change: (inout Pb_Op) -> Void = { _ in }
    ) async throws -> String {
        var graph = TestGraph()
        let root = graph.directory()
        let first = graph.run(script, on: root, change: change)
        let last = graph.run(last, on: first, change: change)
        var request = BuildRequest(reference: reference, session: cluster.session(reference))
        request.attributes["build-arg:PEERBUILD_CACHE_TTL"] = ttl
        // A client's claim to have started earlier must change nothing.
        request.client.elapsed = .seconds(3_600)
        request.identity.scope = try #require(CacheScope(scope))
        let handle = try await cluster.nodes[node].builds.beginBuild(request)
        let bytes = try await handle.readFile(handle.load(graph.definition(for: last)), path: "/out", range: nil)
        await handle.abandon(reason: "the test is over")
        return String(decoding: bytes, as: UTF8.self)
    }

    @Test func `an expired step runs once for concurrent builds, and replaces the old result everywhere`() async throws
    {
        try await TestCluster.with(2) { cluster in
            // The step outlasts the start of both builds.
            let script = "sleep 1; \(Self.random) > /value"
            let old = try await Self.build("old", at: 0, cluster, script: script)
            #expect(try await Self.build("young", at: 1, cluster, ttl: "1h", script: script) == old)
            async let one = Self.build("one", at: 0, cluster, ttl: Self.instant, script: script)
            async let two = Self.build("two", at: 1, cluster, ttl: Self.instant, script: script)
            let fresh = try await [one, two]
            #expect(fresh[0] != old && fresh[0] == fresh[1])
            for node in 0..<2 {
                #expect(try await Self.build("later\(node)", at: node, cluster, script: script) == fresh[0])
            }
            #expect(await cluster.executed() == 4)
        }
    }

    /// Builds at node 2 alone, and then keeps all writes and comparisons of the replicated maps from reaching it.
    private static func buildAtUnreachedNode(of cluster: TestCluster) async throws -> String {
        try await drain([0, 1], of: cluster)
        let old = try await build("old", at: 2, cluster)
        await refuseMaps(at: cluster.nodes[2])
        return old
    }

    private static func refuseMaps(at node: Node) async {
        await node.interceptPeerCalls { [server = node.server] service, peer, stream in
            if [PeerService.replicatedMaps.name, PeerService.mapWrites.name].contains(service) {
                return stream.reset()
            }
            await server.serve(service, from: peer, stream)
        }
    }

    /// Leaves the steps to the other nodes.
    private static func drain(_ drained: [Int], of cluster: TestCluster) async throws {
        for (index, node) in cluster.nodes.enumerated() {
            try await node.setDraining(node: node.settings.name, drained.contains(index))
        }
        let inService = cluster.nodes.indices.filter { !drained.contains($0) }.map { cluster.nodes[$0].selfID }
        try await TestCluster.wait("the nodes know which are in service") {
            cluster.nodes.allSatisfy { Set($0.cluster.peersInService) == Set(inService).subtracting([$0.selfID]) }
        }
    }

    @Test func `a coordinator that has missed an invalidation does not serve the replaced result`() async throws {
        try await TestCluster.with(3) { cluster in
            let old = try await Self.buildAtUnreachedNode(of: cluster)
            try await Self.drain([2], of: cluster)
            let fresh = try await Self.build("fresh", at: 0, cluster, ttl: Self.instant)
            #expect(fresh != old)
            #expect(try await Self.build("later", at: 2, cluster) == fresh)
        }
    }

    @Test func `a build fails if too few witnesses learn which results it has replaced`() async throws {
        try await TestCluster.with(3) { cluster in
            try await Self.drain([1, 2], of: cluster)
            var graph = TestGraph()
            let root = graph.directory()
            let step = graph.run("\(Self.random) > /out", on: root)
            var definition = try graph.definition(for: step)
            definition.metadata[step.digest] = .with { $0.ignoreCache = true }
            let handle = try await cluster.nodes[0].builds.beginBuild(
                BuildRequest(reference: "fresh", session: cluster.session("fresh")))
            _ = try await handle.readFile(handle.load(definition), path: "/out", range: nil)
            for node in cluster.nodes[1...] { await Self.refuseMaps(at: node) }
            let error = await #expect(throws: BuildError.self) {
                try await handle.run(exporting: BuildResult(references: .none))
            }
            #expect(String(describing: error).contains("did not confirm it: n1, n2"))
        }
    }

    @Test func `a node that was paused refuses builds until its witnesses answer`() async throws {
        try await TestCluster.with(3) { cluster in
            let paused = cluster.nodes[0]
            for node in cluster.nodes[1...] { await Self.refuseMaps(at: node) }
            try await paused.whileFrozen { try await Task.sleep(for: .seconds(2)) }
            try await TestCluster.wait("the node knows of its pause and its peers") {
                await paused.cluster.hasJustResumed() && paused.cluster.livePeers.count == 2
            }
            let error = await #expect(throws: BuildError.self) {
                try await paused.builds.beginBuild(BuildRequest(reference: "early", session: cluster.session("early")))
            }
            #expect(String(describing: error).contains("too few nodes answer to know the cluster's settings"))
            for node in cluster.nodes[1...] {
                await node.interceptPeerCalls { [server = node.server] in await server.serve($0, from: $1, $2) }
            }
            #expect(await paused.settingsGate.refusalOfBuild() == nil)
        }
    }

    @Test func `an executor that has missed a revocation does not serve the revoked result`() async throws {
        try await TestCluster.with(3) { cluster in
            let old = try await Self.buildAtUnreachedNode(of: cluster)
            _ = await cluster.nodes[0].builds.revoke(ResultSelection(producer: .build("old")))
            #expect(try await Self.build("later", at: 0, cluster) != old)
        }
    }

    @Test func `the TTL of a child scope changes nothing for its parent`() async throws {
        try await TestCluster.with(1) { cluster in
            let old = try await Self.build("main", at: 0, cluster, scope: "main")
            let fresh = try await Self.build("pull", at: 0, cluster, ttl: Self.instant, scope: "main/pr-7")
            #expect(fresh != old)
            #expect(try await Self.build("main2", at: 0, cluster, scope: "main") == old)
            #expect(try await Self.build("pull2", at: 0, cluster, scope: "main/pr-7") == fresh)
        }
    }

    @Test func `the cache-ttl of a scope applies to its descendants, and to no other scope`() async throws {
        var policy = ScopePolicy()
        policy.cacheTTL = .nanoseconds(1)
        let tables = [try #require(ScopePattern("shop")): policy]
        try await TestCluster.with(1, change: { $0.scopes.tables = tables }) { cluster in
            let old = try await Self.build("root", at: 0, cluster)
            #expect(try await Self.build("shop", at: 0, cluster, ttl: "1h", scope: "shop/main") != old)
            #expect(try await Self.build("blog", at: 0, cluster, scope: "blog") == old)
        }
    }

    @Test func `the node's TTL applies despite a longer one, except to steps without network`() async throws {
        let change: (inout NodeConfiguration) -> Void = { $0.cacheTTL = .nanoseconds(1) }
        try await TestCluster.with(1, change: change) { cluster in
            let old = try await Self.build("a", at: 0, cluster)
            #expect(try await Self.build("b", at: 0, cluster, ttl: "1h") != old)
            let offline = try await Self.build("c", at: 0, cluster) { $0.exec.network = .none }
            let again = try await Self.build("d", at: 0, cluster) { $0.exec.network = .none }
            #expect(again == offline)
        }
    }

    @Test(arguments: [0, 1])
    func `a cached step fills its cache mount again after a revocation has emptied it`(node: Int) async throws {
        try await TestCluster.with(2) { cluster in
            func build(_ reference: String, at node: Int) async throws -> String {
                try await Self.build(
                    reference, at: node, cluster, script: "echo package > /cache/p",
                    last: "cat /cache/p > /out || echo missing \(reference) > /out", change: Self.addCacheMount)
            }
            let first = try await build("first", at: 0)
            #expect(first == "package\n")
            _ = await cluster.nodes[1].builds.revoke(ResultSelection(producer: .build("unrelated")))
            #expect(try await build("second", at: node) == "package\n")
            let executed = await cluster.executed()
            #expect(try await build("third", at: 1 - node) == "package\n")
            #expect(await cluster.executed() == executed + 1)
        }
    }

    @Test func `a revocation that the node cannot store is reported`() async throws {
        try await TestCluster.with(1) { cluster in
            let node = cluster.nodes[0]
            let file = node.settings.root + "/maps/result-revocations"
            try FileManager.default.createDirectory(atPath: file, withIntermediateDirectories: true)
            let (_, failure) = await node.builds.revoke(ResultSelection(producer: .build("bad")))
            #expect(failure?.hasPrefix("this node cannot store it") == true)
            try FileManager.default.removeItem(atPath: file)
            #expect(await node.builds.revoke(ResultSelection(producer: .build("bad"))).failure == nil)
        }
    }

    private static func addCacheMount(to operation: inout Pb_Op) {
        operation.exec.mounts.append(
            .with {
                ($0.dest, $0.input, $0.output, $0.mountType) = ("/cache", -1, -1, .cache)
                $0.cacheOpt.id = "values"
            })
    }

    @Test(arguments: [0, 1])
    func `a result that has read a cache mount is revoked with the build that wrote it`(node: Int) async throws {
        try await TestCluster.with(2) { cluster in
            func read(_ reference: String) async throws -> String {
                try await Self.build(
                    reference, at: node, cluster, script: "cat /cache/p > /value || echo clean > /value",
                    change: Self.addCacheMount)
            }
            _ = try await Self.build(
                "bad", at: 0, cluster, script: "echo planted > /cache/p; true > /value", change: Self.addCacheMount)
            #expect(try await read("honest") == "planted\n")
            _ = await cluster.nodes[0].builds.revoke(ResultSelection(producer: .identity("unrelated")))
            #expect(try await read("cached") == "planted\n")
            _ = await cluster.nodes[0].builds.revoke(ResultSelection(producer: .build("bad")))
            #expect(try await read("later") == "clean\n")
        }
    }

    @Test func `a revocation discards a build's results and cache mounts on all nodes`() async throws {
        try await TestCluster.with(2) { cluster in
            let script = "[ -e /cache/value ] || \(Self.random) > /cache/value; cat /cache/value > /value"
            func build(_ reference: String, at node: Int) async throws -> String {
                try await Self.build(reference, at: node, cluster, script: script, change: Self.addCacheMount)
            }
            let old = try await build("bad", at: 0)
            _ = await cluster.nodes[1].builds.revoke(ResultSelection(producer: .build("unrelated")))
            #expect(try await build("cached", at: 1) == old)
            _ = await cluster.nodes[1].builds.revoke(ResultSelection(producer: .build("bad")))
            let fresh = try await build("fresh", at: 0)
            #expect(fresh != old)
            #expect(try await build("again", at: 1) == fresh)
            #expect(await cluster.executed() == 4)
        }
    }
}
