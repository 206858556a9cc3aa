import CacheMap
import ClusterModel
import Foundation
import History
import Interfaces
import Logging
import OCI
import Synchronization
import Tasks
import Testing
import Wire

@testable import Cluster
@testable import Daemon
@testable import NodeFixtures

/// Calls that do not wait for a frozen peer.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct FrozenPeerTests {
    @Test func `commands answer without a frozen node and name it, and a claim goes to the next arbiter`() async throws
    {
        try await TestCluster.with(3) { cluster in
            let (node, frozen) = (cluster.nodes[0], cluster.nodes[2])
            let claims = ClaimClient(
                claimServer: ClaimServer(), dialer: node.cluster, logger: Logger(label: "test") { _ in LogLines() })
            let keys = (0..<UInt8.max).map { CacheKey(Digest.of([$0])) }
            let key = try #require(keys.first { claims.arbiters(of: $0).first == frozen.selfID })
            let successor = claims.arbiters(of: key).last
            cluster.nodes[1].history.begin(HistoryEntry(reference: "b", created: 1))
            try await frozen.whileFrozen {
                let start = ContinuousClock.now
                #expect(await node.history.outlines(noOlderThan: .zero).map(\.reference) == ["b"])
                #expect(await node.unansweredNodes(since: start) == ["n2"])

                let ends = Mutex<[String: UsageEvent]>([:])
                try await node.usage(.prune(GCPolicy()), at: ["n2"]) { name, event in
                    ends.withLock { $0[name] = event }
                }
                #expect(ends.withLock { $0 } == ["n2": .failed("\(PeerCallError.silent)")])

                guard case .granted(let claim) = try await claims.acquire(key, skipsSilentArbiters: true) else {
                    Issue.record("the key is taken")
                    return
                }
                #expect(claim.arbiter == successor)
                await claim.release()
            }
        }
    }

    @Test func `a reference stays with its scope while a node that should know it is frozen`() async throws {
        try await TestCluster.with(5) { cluster in
            let (nodes, shop, bank) = (
                cluster.nodes, try #require(CacheScope("shop")), try #require(CacheScope("bank"))
            )
            let others = Set(nodes[2...].map(\.selfID))
            let found = (0..<1_000).lazy.map { "b\($0)" }.first {
                Set(RendezvousHash.first(3, of: nodes.map(\.selfID), for: Digest.of($0.utf8))) == others
            }
            var entry = HistoryEntry(reference: try #require(found), created: 1)
            entry.scope = shop
            nodes[0].history.begin(entry)
            try await nodes[2].whileFrozen { [reference = entry.reference] in
                #expect(await nodes[1].history.reserve(reference, for: bank) == shop)
            }
        }
    }

    @Test func `an unanswered ping is reported until the peer answers`() async throws {
        try await TestCluster.with(2) { cluster in
            let (dialer, frozen) = (cluster.nodes[0].cluster, cluster.nodes[1])
            try await frozen.whileFrozen {
                await #expect(throws: PeerCallError.self) {
                    try await dialer.whileResponsive(frozen.selfID) { try await Promise<Void>().value }
                }
                #expect(await Array(dialer.silentPeers().keys) == [frozen.selfID])
            }
            _ = await cluster.nodes[0].peers.stalls.echo(frozen.selfID)
            #expect(await dialer.silentPeers().isEmpty)
        }
    }

    @Test func `a peer that answers pings is waited for, however long its work takes`() async throws {
        try await TestCluster.with(2) { cluster in
            let (dialer, peer) = (cluster.nodes[0].cluster, cluster.nodes[1].selfID)
            let timeout = PeerClient.commandSilenceTimeout
            let isDone = try await dialer.whileResponsive(peer, timeout: timeout) {
                try await dialer.withStream(.history, to: peer) { _ in try await Task.sleep(for: timeout * 1.5) }
                return true
            }
            #expect(isDone)
        }
    }
}
