import CacheRecords
import Cluster
import ClusterModel
import ContentStore
import Execution
import Files
import Foundation
import GarbageCollection
import Gossip
import Interfaces
import OCI
import Snapshots
import Synchronization
import Tasks
import Testing

@testable import ClusterCache
@testable import Coordinator
@testable import Daemon
@testable import NodeFixtures

/// Disk usage reports and pruning on one node.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct UsageTests {
    private func build(
        _ scripts: [String], at node: Node, _ reference: String, _ cluster: TestCluster, in scope: CacheScope = .root
    ) async throws {
        var request = BuildRequest(reference: reference, session: cluster.session(reference, sharedKey: "key"))
        request.identity.scope = scope
        let handle = try await node.builds.beginBuild(request)
        let definition = try TestGraph.chain(scripts)
        _ = try await handle.run(exporting: BuildResult(references: .single(try await handle.load(definition))))
    }

    @Test func `the members report the total of du, after a build and after a prune`() async throws {
        try await TestCluster.with(2) { cluster in
            let node = cluster.nodes[0]
            @Sendable func reported() async -> [Int64] {
                var sizes: [Int64] = []
                for observer in cluster.nodes {
                    let member = await observer.members().first { $0.name == node.settings.name }
                    sizes.append(Int64(member?.cacheBytes ?? 0))
                }
                return sizes
            }
            // It is no layer, so only a scan finds it.
            let blobBytes: Int64 = 8 << 20
            _ = try await node.cache.diskUsage()
            try node.parts.blobs.put([UInt8](repeating: 7, count: Int(blobBytes)))
            try await build(["echo 12345 > /a"], at: node, "b", cluster)
            try await TestCluster.wait("both have the blob") { await reported().allSatisfy { $0 >= blobBytes } }
            try await TestCluster.wait("both have the total of du") {
                let total = try await node.cache.diskUsage().records.reduce(0) { $0 + $1.size }
                return await reported() == [total, total]
            }
            try await node.cache.removeUsage(try await node.cache.diskUsage().records) { _ in }
            try await TestCluster.wait("the blob is gone") { await reported().allSatisfy { $0 < blobBytes } }
        }
    }

    @Test func `bytes from the bucket are not counted as pulled from other nodes`() {
        let (stats, peer) = (TransferStats(), Holder.node(PeerID(rawValue: 1)))
        stats.add(pulled: 5, from: peer)
        stats.add(pulled: 70, from: .bucket)
        #expect(stats.value.pulled == 5 && stats.value.served == [peer: 5, .bucket: 70])
    }

    @Test func `du shows each entry's age and origin, and a prune right after a build leaves nothing`()
        async throws
    {
        try await TestCluster.with(1) { cluster in
            let node = cluster.nodes[0]
            let start = UnixTime.now() - 2_000_000_000
            try await build(["echo 1 > /one", "echo 2 > /two"], at: node, "b", cluster)
            try node.parts.blobs.put(Array("a blob".utf8))
            let records = try await node.cache.diskUsage().records
            let steps = records.filter { $0.text.contains("echo") }
            #expect(steps.count == 2 && steps.allSatisfy { $0.kind == "regular" && $0.parents.count == 1 })
            let contexts = records.filter { $0.kind == "source.local" }
            #expect(Set(contexts.map(\.isMutable)) == [true, false])
            #expect(contexts.allSatisfy { $0.text == "local source for context" && $0.useCount > 0 })
            for record in records {
                #expect(!record.isInUse && record.created >= start && record.lastUsed ?? 0 >= start, "\(record)")
            }
            let removed = Mutex<Set<String>>([])
            try await node.cache.removeUsage(records) { usage in removed.withLock { _ = $0.insert(usage.id) } }
            #expect(removed.withLock { $0 } == Set(records.map(\.id)))
            #expect(try await node.cache.diskUsage().records.isEmpty)
            #expect(try node.store.totals() == .init(records: 0, bytes: 0))
            // The same build now gets no cache hits.
            try await build(["echo 1 > /one", "echo 2 > /two"], at: node, "again", cluster)
            #expect(await cluster.executed() == 4)
        }
    }

    @Test func `du shows no description of a layer that another scope has stored first`() async throws {
        try await TestCluster.with(1) { cluster in
            let (node, shop) = (cluster.nodes[0], try #require(CacheScope("shop")))
            try await build(["echo marker > /one"], at: node, "b", cluster, in: shop)
            let own = try #require(try await node.cache.diskUsage().records.first { $0.text.contains("marker") })
            let layer = try #require(Digest(hex: own.id))
            PersistentDirectory(path: node.parts.snapshots.path(of: layer)).setScope(path: "bank")
            let passed = try #require(try await node.cache.diskUsage().records.first { $0.id == own.id })
            #expect(own.scope == shop && passed.scope == shop && passed.text.isEmpty)
        }
    }

    @Test func `garbage collection keeps the size limit and evicts the oldest results first`() async throws {
        let ballast = FileManager.default.temporaryDirectory.appending(path: "peerbuild-ballast-\(UUID().uuidString)")
        try Data(count: 64 << 20).write(to: ballast)
        defer { try? FileManager.default.removeItem(at: ballast) }
        try await TestCluster.with(1, change: { $0.disk.maximum = .bytes(24 << 20) }) { cluster in
            let node = cluster.nodes[0]
            for number in 0..<8 {
                // Another program frees more disk space than the builds use.
                if number == 1 { try FileManager.default.removeItem(at: ballast) }
                // Last-used times are in seconds, so the first and the last result need different seconds.
                let second = UnixTime.now() / 1_000_000_000
                if [1, 7].contains(number) {
                    try await TestCluster.wait("a new second") { UnixTime.now() / 1_000_000_000 > second }
                }
                let script = "/bin/busybox dd if=/dev/urandom of=/\(number) bs=1M count=4"
                try await build([script], at: node, "b\(number)", cluster)
                let bytes = try await node.cache.diskUsage().records.reduce(Int64(0)) { $0 + $1.size }
                #expect(bytes < 32 << 20)
            }
            let texts = try await node.cache.diskUsage().records.map(\.text)
            #expect(texts.contains { $0.contains("of=/7") } && !texts.contains { $0.contains("of=/0") })
        }
    }

    @Test func `a result that a build has just looked up is not evicted, nor is its record`() async throws {
        try await TestCluster.with(1, change: { $0.process.evictionDelay = .seconds(2) }) { cluster in
            let node = cluster.nodes[0]
            try await build(["echo 1 > /one"], at: node, "b", cluster)
            let result = try #require(try await node.cache.diskUsage().records.first { $0.text.contains("echo") })
            let layer = try #require(Digest(hex: result.id))
            let before = try node.store.totals()
            // While a build runs, eviction waits for lookups that may already have found the layers.
            let handle = try await node.builds.beginBuild(BuildRequest(reference: "c", session: cluster.session("s")))
            async let collection: Void = node.cache.removeUsage([result]) { _ in }
            try await TestCluster.wait("the layer is condemned") { node.records.isLeasedOrEvicting(layer) }
            try node.parts.snapshots.pin([layer])
            try await collection
            #expect(node.parts.snapshots.contains(layer))
            #expect(try node.store.totals() == before)
            node.parts.snapshots.unpin([layer])
            await handle.abandon(reason: "test")
            try await node.cache.removeUsage([result]) { _ in }
            #expect(!node.parts.snapshots.contains(layer))
        }
    }

    @Test func `a blob that a build has used is kept until the build ends`() async throws {
        try await TestCluster.with(1) { cluster in
            let node = cluster.nodes[0]
            let old = try node.parts.blobs.put(Array("old".utf8))
            let handle = try await node.builds.beginBuild(BuildRequest(reference: "b", session: cluster.session("s")))
            let new = try node.parts.blobs.put(Array("new".utf8))
            let usage = try await node.cache.diskUsage().records
            // Ignore layers, because the node may be running its first runtime probe.
            #expect(usage.filter { $0.isInUse && $0.id.hasPrefix("sha256:") }.map(\.id) == ["\(new)"])
            try await node.cache.removeUsage(usage) { _ in }
            #expect(node.parts.blobs.facts(of: old) == nil && node.parts.blobs.facts(of: new) != nil)
            await handle.abandon(reason: "test")
            try await node.cache.removeUsage(node.cache.diskUsage().records) { _ in }
            #expect(node.parts.blobs.facts(of: new) == nil)
        }
    }
}
