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

    /// The key of the mount `/c` without initial content.
    private let key = Digest.of("/c\0".utf8).hex

    /// Waits until all nodes have each other's digests; returns their numbers, the first arbiter of `name` first.
    private func ranked(_ cluster: TestCluster, for name: String) async throws -> [Int] {
        let ids = cluster.nodes.map(\.selfID)
        try await TestCluster.wait("the nodes know each other's digests") {
            for node in cluster.nodes {
                guard node.mounts.holders.withLock({ $0.arbiters.members.count }) == ids.count,
                    await node.digests.withoutDigest(among: node.cluster.livePeerIDs).isEmpty
                else { return false }
            }
            return true
        }
        return RendezvousHash.ranked(ids, for: ClusterMounts.name(of: name)).compactMap { ids.firstIndex(of: $0) }
    }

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

    @Test func `a step calls only the arbiters and the holders, also if two nodes begin at once`() async throws {
        try await Mounts.with(7) { cluster in
            let nodes = try await ranked(cluster, for: key)
            let (one, two) = (nodes[3], nodes[4])
            let log = try await Mounts.during("echo 1 >> index", at: one, cluster) {
                try await Mounts.run("echo 2 >> index", at: two, cluster)
            }
            #expect(log.contains("running this step again"))
            #expect(try await Mounts.run("cat index", at: two, cluster) == "2\n1\n")
            var calls: [UInt64] = []
            for number in nodes {
                calls.append(await cluster.nodes[number].links().counters["services.mounts.streamsAccepted"] ?? 0)
            }
            // Each of the four runs searches before it starts, when it has the write lock, and for its commit.
            #expect(calls[..<3].allSatisfy { (1...12).contains($0) }, "\(calls)")
            #expect(calls.suffix(2).allSatisfy { $0 == 0 }, "\(calls)")
        }
    }

    @Test(arguments: ["", "writes "])
    func `a frozen arbiter of the mount or of its write lock delays no step`(prefix: String) async throws {
        try await Mounts.with(5) { cluster in
            let nodes = try await ranked(cluster, for: prefix + key)
            try await Mounts.run("echo old > f", at: nodes[3], cluster)
            try await freezing(nodes[0], cluster) {
                let seen = [
                    try await Mounts.run("cat f; echo new > f", at: nodes[4], cluster, sharing: .locked),
                    try await Mounts.run("cat f", at: nodes[3], cluster),
                    try await Mounts.run("echo > g; echo *", at: nodes[3], cluster, withoutCache: "b"),
                    try await Mounts.run("echo *", at: nodes[4], cluster),
                ]
                #expect(seen == ["old\n", "new\n", "g\n", "g\n"])
            }
        }
    }

    @Test func `a frozen node whose writes have a replica delays no step`() async throws {
        try await Mounts.with(5, change: { $0.mounts.warmReplicaDelay = .zero }) { cluster in
            let nodes = try await ranked(cluster, for: key)
            let writer = cluster.nodes[nodes[3]]
            try await Mounts.run("echo kept > f", at: nodes[3], cluster)
            try await TestCluster.wait("the arbiters have the write, and list its node as idle") {
                for number in nodes[..<3] {
                    let status = await cluster.nodes[number].mounts.status(of: key, lists: true)
                    guard !status.vector.isEmpty, status.listing?.idle.contains(writer.selfID) == true else {
                        return false
                    }
                }
                return true
            }
            #expect(cluster.nodes[nodes[4]].mounts.all.isEmpty)
            try await freezing(nodes[3], cluster) {
                let seen = try await Mounts.run("cat f; echo more >> f", at: nodes[4], cluster)
                #expect(seen == "kept\n")
            }
        }
    }

    @Test func `an arbiter gives no listing right after other mounts have displaced a registration`() async throws {
        try await TestCluster.with(1) { cluster in
            let mounts = cluster.nodes[0].mounts
            try await TestCluster.wait("it lists") { await mounts.status(of: "0", lists: true).listing != nil }
            for number in 0...MountRegister.mountsMax {
                mounts.store(HolderState(number: 1, idle: nil), of: PeerID(rawValue: 1), for: "\(number)")
            }
            #expect(await mounts.status(of: "0", lists: true).listing == nil)
        }
    }

    @Test func `the cache map lists a holder whose arbiters have lost their registers`() async throws {
        try await Mounts.with(5) { cluster in
            let nodes = try await ranked(cluster, for: key)
            try await Mounts.run("echo kept > f", at: nodes[3], cluster)
            let (holder, holderKey) = (cluster.nodes[nodes[3]].selfID, HolderState.holderKey(of: key))
            for arbiter in nodes[..<3].map({ cluster.nodes[$0] }) {
                try await TestCluster.wait("the key has spread") {
                    await arbiter.digests.holders(of: holderKey).contains(holder)
                }
                arbiter.mounts.holders.withLock { $0.register = MountRegister() }
            }
            #expect(try await Mounts.run("cat f", at: nodes[4], cluster) == "kept\n")
        }
    }
}
