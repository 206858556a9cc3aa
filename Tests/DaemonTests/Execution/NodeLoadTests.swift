import CacheMap
import CacheRecords
import ClusterModel
import Coordinator
import Foundation
import Glibc
import Gossip
import Interfaces
import OCI
import Synchronization
import Testing

@testable import Cluster
@testable import Daemon
@testable import NodeFixtures

/// Load records, packet size limits and clock jumps in a cluster of real nodes.
@Suite(.serialized, .timeLimit(.minutes(2)))
struct NodeLoadTests {
    /// Keeps half of the CPUs busy, in short bursts that do not starve the nodes.
    private static func toil() async {
        await withDiscardingTaskGroup { group in
            for _ in 0..<max(1, ProcessInfo.processInfo.activeProcessorCount / 2) {
                group.addTask {
                    var random = SplitMix64(seed: 1)
                    while !Task.isCancelled {
                        for _ in 0..<10_000 { _ = random.next() }
                        await Task.yield()
                    }
                }
            }
        }
    }

    @Test func `a node knows another node's CPU usage, free memory and free disk space`() async throws {
        try await TestCluster.with(2) { cluster in
            let (one, other) = (cluster.nodes[0], cluster.nodes[1])
            let seen = { @Sendable () async throws -> MemberView in
                let members = await one.members()
                return try #require(members.first { $0.id == "\(other.selfID)" })
            }
            try await withThrowingTaskGroup(of: Void.self) { group in
                group.addTask { await Self.toil() }
                defer { group.cancelAll() }
                try await TestCluster.wait("the other's load has come") {
                    let view = try await seen()
                    return view.cpuBusy > 0 && view.memoryFree > 0 && view.diskFree > 0
                }
            }
            let view = try await seen()
            #expect(view.cpuBusy <= 1)
            #expect(view.memoryFree <= ProcessInfo.processInfo.physicalMemory)
            var disk = statvfs()
            let code = statvfs(other.settings.root, &disk)
            #expect(code == 0)
            #expect(view.diskFree <= UInt64(disk.f_blocks) * UInt64(disk.f_frsize))
            #expect(view.loadAgeSeconds >= 0)
            let member = try #require(one.cluster.livePeers.first)
            #expect(Int(member.load.platform) == other.settings.worker.platforms.firstIndex(of: .host))
        }
    }

    @Test(arguments: [512, 1_400])
    func `nodes learn each other's cache keys within the configured packet size limit`(limit: Int) async throws {
        try await TestCluster.with(3, change: { $0.cluster.packetLimit = limit }) { cluster in
            let coordinator = cluster.nodes[0]
            let handle = try await coordinator.builds.beginBuild(
                BuildRequest(reference: "b", session: cluster.session("s")))
            let definition = try TestGraph.chain(["echo 1 > /1"])
            _ = try await handle.run(exporting: BuildResult(references: .single(try await handle.load(definition))))
            var keys: [(owner: Node, key: CacheKey)] = []
            for node in cluster.nodes {
                for entry in try node.store.mapEntries() { keys.append((owner: node, key: entry.key)) }
            }
            let held = keys
            #expect(!held.isEmpty)
            try await TestCluster.wait("each knows what the others hold") {
                for (owner, key) in held {
                    for node in cluster.nodes where node.selfID != owner.selfID {
                        guard await node.digests.holders(of: key).contains(owner.selfID) else { return false }
                    }
                }
                return true
            }
            // So far, the digests may have arrived by streams alone.
            try await TestCluster.wait("each has sent datagrams") {
                for node in cluster.nodes {
                    guard await node.gossip().counters["datagrams.out", default: 0] > 0 else { return false }
                }
                return true
            }
            for node in cluster.nodes {
                let counters = await node.gossip().counters
                let (count, bytes) = (counters["datagrams.out"] ?? 0, counters["datagrams.bytesOut"] ?? 0)
                #expect(bytes <= count * UInt64(limit))
                #expect(counters["dropped.tooLong"] == 0)
            }
        }
    }

    @Test func `a node whose wall clock jumped minutes ahead continues as if it had restarted`() async throws {
        let ahead = Mutex(Duration.seconds(1_000_000))
        let origin = ContinuousClock.now
        let readWall: @Sendable () -> Duration = {
            ahead.withLock { $0 } + origin.duration(to: .now)
        }
        try await TestCluster.with(2, change: { if $0.name == "n1" { $0.process.wallClock = readWall } }) { cluster in
            let (coordinator, restored) = (cluster.nodes[0], cluster.nodes[1])
            let boot = try #require(coordinator.cluster.livePeers.first).bootID
            ahead.withLock { $0 += .seconds(20) }
            try await TestCluster.wait("the step is counted") {
                await restored.gossip().counters["clockJumps"] == 1
            }
            #expect(await restored.gossip().counters["bootsTaken"] == 0)
            ahead.withLock { $0 += .seconds(300) }
            try await TestCluster.wait("the peer sees the new boot ID") {
                coordinator.cluster.livePeers.first.map { $0.bootID > boot } == true
            }
            #expect(await restored.gossip().counters["bootsTaken"] == 1)
            try await TestCluster.wait("it says why") {
                cluster.logs[1].lines(with: "as after a restored snapshot").count == 1
            }
            // It works as before, and was never declared dead.
            try await coordinator.setDraining(node: "n0", true)
            let handle = try await coordinator.builds.beginBuild(
                BuildRequest(reference: "b", session: cluster.session("s")))
            let definition = try TestGraph.chain(["echo 1 > /1"])
            _ = try await handle.run(exporting: BuildResult(references: .single(try await handle.load(definition))))
            let report = try #require(await coordinator.report(ofBuild: "b"))
            #expect(report.vertices.contains { $0.outcome == .executed && $0.node == "n1" })
            #expect(await coordinator.gossip().counters["members.deaths"] == 0)
        }
    }
}
