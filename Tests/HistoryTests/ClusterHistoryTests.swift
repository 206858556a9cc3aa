import Cluster
import ClusterModel
import Foundation
import History
import Interfaces
import OCI
import Tasks
import Testing

@testable import Daemon
@testable import NodeFixtures

/// Build history in a cluster.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct ClusterHistoryTests {
    /// Stores a record whose log exceeds one peer message.
    private static func finishBuild(_ reference: String, at node: Node) async throws -> HistoryEntry {
        var entry = HistoryEntry(reference: reference, created: UnixTime.now())
        node.history.begin(entry)
        let writer = try node.history.newBlob()
        for number in 0..<3 { try writer.write([UInt8](repeating: UInt8(number), count: 700_000)) }
        entry.blobs = [try writer.commit()]
        entry.completed = entry.created + 1
        try await node.history.finish(entry)
        return entry
    }

    @Test func `a build record is visible on any node, is replicated, and is deleted everywhere`() async throws {
        try await TestCluster.with(2) { cluster in
            let (coordinator, other) = (cluster.nodes[0], cluster.nodes[1])
            coordinator.history.begin(HistoryEntry(reference: "running", created: 1))
            let entry = try await Self.finishBuild("b", at: coordinator)
            #expect(await other.history.outlines(noOlderThan: .zero).map(\.reference) == ["running", "b"])
            let log = entry.blobs[0]
            #expect(try await other.history.size(of: log.digest) == log.size)
            #expect(try await other.history.read(log.digest, from: 1_399_999, count: 2) == [1, 2])
            let copies = other.settings.root + "/history/blobs/sha256"
            try await TestCluster.wait("the other node has a copy") {
                try FileManager.default.contentsOfDirectory(atPath: copies) == [log.digest.hex]
            }
            // Blobs are kept while a build that may use them is running.
            var running = HistoryEntry(reference: "running", created: 1)
            running.completed = 2
            try await coordinator.history.finish(running)
            let stranger = try #require(CacheScope("stranger"))
            #expect(try await !other.history.delete("b", in: stranger))
            #expect(try await other.history.pin("b", true))
            #expect(await coordinator.history.entries(of: ["b"]).map(\.isPinned) == [true])
            #expect(try await other.history.delete("b"))
            #expect(await coordinator.history.entries(of: ["b"]).map(\.isDeleted) == [true])
            for node in cluster.nodes {
                #expect(try await node.history.size(of: log.digest) == nil)
                #expect(try await !node.cache.diskUsage().records.contains { $0.id.contains(log.digest.hex) })
            }
            #expect(try await !coordinator.history.delete("never"))
        }
    }

    @Test func `a history listing that tolerates stale data does not query peers again`() async throws {
        try await TestCluster.with(2) { cluster in
            let (coordinator, other) = (cluster.nodes[0].history, cluster.nodes[1].history)
            coordinator.begin(HistoryEntry(reference: "a", created: 1))
            #expect(await other.outlines(noOlderThan: .zero).map(\.reference) == ["a"])
            coordinator.begin(HistoryEntry(reference: "b", created: 2))
            other.begin(HistoryEntry(reference: "c", created: 3))
            #expect(await other.outlines(noOlderThan: .seconds(600)).map(\.reference) == ["a", "c"])
            #expect(await other.outlines(noOlderThan: .zero).map(\.reference) == ["a", "b", "c"])
        }
    }

    @Test func `a reference stays with its scope at every node, and neither that nor a repair asks all nodes`()
        async throws
    {
        try await TestCluster.with(6) { cluster in
            let (shop, bank) = (try #require(CacheScope("shop")), try #require(CacheScope("bank")))
            func calls() async -> UInt64 {
                var sum: UInt64 = 0
                for node in cluster.nodes { sum += await node.links().counters["services.history.streamsOpened"] ?? 0 }
                return sum
            }
            #expect(await cluster.nodes[0].history.reserve("running", for: shop) == nil)
            #expect(await (2...3).contains(calls()))
            var entry = HistoryEntry(reference: "ended", created: UnixTime.now())
            (entry.scope, entry.completed) = (shop, entry.created + 1)
            try await cluster.nodes[0].history.finishReplicated(entry)
            for node in cluster.nodes {
                #expect(await node.history.reserve("running", for: bank) == shop)
                #expect(await node.history.reserve("ended", for: bank) == shop)
            }
            let before = await calls()
            for node in cluster.nodes { #expect(await node.history.repairReplicas()) }
            #expect(await calls() == before)
        }
    }

    @Test func `a build record survives its coordinator, and then the holder of its replica`() async throws {
        try await TestCluster.with(3) { cluster in
            let coordinator = cluster.nodes[0]
            let log = try await Self.finishBuild("b", at: coordinator).blobs[0]
            let holds = { (node: Node) in
                FileManager.default.fileExists(
                    atPath: node.settings.root + "/history/builds/" + Digest.of("b".utf8).hex)
            }
            try await TestCluster.wait("another node has a copy") { cluster.nodes.count(where: holds) == 2 }
            let holder = try #require(cluster.nodes.dropFirst().first(where: holds))
            let last = try #require(cluster.nodes.dropFirst().first { !holds($0) })
            // Nothing is missing yet.
            #expect(await holder.history.repairReplicas() && !holds(last))
            await coordinator.stop(leaving: true)
            try await TestCluster.wait("the coordinator has left") { holder.cluster.livePeers.count == 1 }
            #expect(await holder.history.repairReplicas() && holds(last))
            await holder.stop(leaving: true)
            try await TestCluster.wait("the holder has gone") { last.cluster.livePeers.isEmpty }
            #expect(await last.history.entries(of: ["b"]).map(\.blobs) == [[log]])
            #expect(try await last.history.read(log.digest, from: 1_399_999, count: 2) == [1, 2])
        }
    }
}
