import CacheMap
import ClusterModel
import Gossip
import Interfaces
import LLB
import OCI
import Synchronization
import Testing
import Transfer
import Worker

@testable import CacheMounts
@testable import Cluster
@testable import Daemon
@testable import NodeFixtures

/// Which nodes a step with a cache mount calls and waits for, in a cluster that is larger than the mount.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct MountHolderTests {
    private typealias Mounts = ClusterMountTests

    /// Runs `body` while a node's event loop is blocked, and checks that no timeout or death was needed to finish it.
    private func freezing(_ number: Int, _ cluster: TestCluster, _ body: () async throws -> Void) async throws {
        let node = cluster.nodes[number]
        try await node.whileFrozen {
            let start = ContinuousClock.now
            try await body()
            #expect(ContinuousClock.now - start < .seconds(10))
            #expect(cluster.nodes.allSatisfy { $0.cluster.isLive(node.selfID) })
        }
    }

    @Test func `a step calls only the nodes that have written last`() async throws {
        try await Mounts.with(5) { cluster in
            for (round, node) in [3, 4, 3, 4].enumerated() {
                let count = try await Mounts.run("echo >> f; wc -l < f", at: node, cluster)
                #expect(count == "\(round + 1)\n")
            }
            var calls: [UInt64] = []
            for node in cluster.nodes {
                calls.append(await node.links().counters["services.mountBranches.streamsAccepted"] ?? 0)
            }
            #expect(calls[..<3].allSatisfy { $0 == 0 } && calls[3...].allSatisfy { (1...4).contains($0) }, "\(calls)")
        }
    }

    @Test func `a frozen node without a branch delays no step`() async throws {
        try await Mounts.with(5) { cluster in
            try await Mounts.run("echo old > f", at: 3, cluster)
            try await freezing(0, cluster) {
                let seen = [
                    try await Mounts.run("cat f; echo new > f", at: 4, cluster, sharing: .locked),
                    try await Mounts.run("cat f", at: 3, cluster),
                    try await Mounts.run("echo > g; echo *", at: 3, cluster, withoutCache: "b"),
                    try await Mounts.run("echo *", at: 4, cluster),
                ]
                #expect(seen == ["old\n", "new\n", "g\n", "g\n"])
            }
        }
    }

    @Test(arguments: [true, false]) func `a mount gets a new replica when a holder is lost`(isWriter: Bool) async throws
    {
        try await Mounts.with(3, change: { $0.mounts.replicaDelay = .zero }) { cluster in
            try await Mounts.run("echo kept > f", at: 0, cluster)
            let key = try #require(cluster.nodes[0].mounts.table.branches.first).id.key
            try await TestCluster.wait("a replica is known") {
                cluster.nodes.allSatisfy { $0.mounts.holders(of: key).count == 2 }
            }
            let other = try #require(cluster.nodes.firstIndex { $0.mounts.table.branches.isEmpty })
            let third = cluster.nodes[other]
            await cluster.nodes[isWriter ? 0 : 3 - other].stop(leaving: true)
            try await TestCluster.wait("the third node has a replica") { !third.mounts.table.branches.isEmpty }
        }
    }

    @Test func `a step gets the replica of a frozen node's branch`() async throws {
        try await Mounts.with(4, change: { $0.mounts.replicaDelay = .zero }) { cluster in
            try await Mounts.run("echo kept > f", at: 0, cluster)
            let key = try #require(cluster.nodes[0].mounts.table.branches.first).id.key
            try await TestCluster.wait("a replica is known") {
                cluster.nodes.count { $0.mounts.holders(of: key).count == 2 } > 2
            }
            let other = try #require(cluster.nodes.firstIndex { $0.mounts.table.branches.isEmpty })
            try await freezing(0, cluster) {
                let seen = try await Mounts.run("cat f", at: other, cluster)
                #expect(seen.hasSuffix("kept\n"))
            }
        }
    }
}
