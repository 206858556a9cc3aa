import ClusterModel
import OCI
import SeedFixtures
import Testing

@testable import CacheMap

extension PeerID {
    fileprivate static func member(_ number: Int) -> PeerID { PeerID(rawValue: UInt64(number)) }
}

/// Partitions that ran the same steps converge on one result per key.
@Suite struct ReconciliationTests {
    private static func outputs(created: Int64?, _ name: UInt8) -> [LayerChain?] {
        var layer = LayerDescriptor(id: Digest.of([name]), bytes: 1)
        layer.created = created
        return [LayerChain([layer]), nil]
    }

    @Test func `the earlier result wins, then the one with the smaller digest`() {
        let names = [UInt8(1), 2].sorted {
            ResultRank(Self.outputs(created: 5, $0)) < ResultRank(Self.outputs(created: 5, $1))
        }
        let ranked = [
            Self.outputs(created: nil, 9), Self.outputs(created: 4, 7), Self.outputs(created: 5, names[0]),
            Self.outputs(created: 5, names[1]), Self.outputs(created: 6, 1),
        ].map { ResultRank($0) }
        for (index, rank) in ranked.enumerated() {
            for (other, second) in ranked.enumerated() { #expect((rank < second) == (index < other)) }
        }
        #expect(ResultRank([nil]) != ResultRank([.scratch]))
    }

    @Test func `results since before a member's absence are compared when it returns, with retries`() {
        var reconciliation = Reconciliation(started: 1_000)
        let peer = PeerID.member(7)
        #expect(reconciliation.handle(.suspected(peer, at: 5_000)) == [])
        #expect(reconciliation.handle(.died(peer, at: 5_004)) == [])
        #expect(reconciliation.handle(.up(peer, started: 10, at: 9_000)) == [.compare(peer, since: 4_940, number: 1)])
        #expect(reconciliation.handle(.failed(peer, number: 1)) == [.scheduleRetry(peer)])
        #expect(reconciliation.handle(.retryDue(peer)) == [.compare(peer, since: 4_940, number: 1)])
        // It dies again before the comparison is done.
        #expect(reconciliation.handle(.died(peer, at: 9_500)) == [])
        #expect(reconciliation.handle(.retryDue(peer)) == [])
        #expect(reconciliation.handle(.up(peer, started: 10, at: 9_900)) == [.compare(peer, since: 4_940, number: 2)])
        // A comparison requested meanwhile covers the same period, and the earlier one does not end it.
        #expect(reconciliation.handle(.requested(peer, since: 9_000)) == [.compare(peer, since: 4_940, number: 3)])
        #expect(
            reconciliation.handle(.compared(peer, number: 2)) == []
                && reconciliation.handle(.failed(peer, number: 2)) == [])
        #expect(reconciliation.handle(.failed(peer, number: 3)) == [.scheduleRetry(peer)])
        #expect(reconciliation.handle(.compared(peer, number: 3)) == [] && reconciliation.handle(.retryDue(peer)) == [])
        #expect(
            reconciliation.handle(.suspected(peer, at: 10_000)) == [] && reconciliation.handle(.refuted(peer)) == [])
        // A member that was never seen can only have been partitioned since both were running.
        #expect(
            reconciliation.handle(.up(PeerID.member(8), started: 20_000, at: 20_010)) == [
                .compare(PeerID.member(8), since: 19_940, number: 4)
            ])
        for _ in 1..<Reconciliation.attemptsMax {
            #expect(reconciliation.handle(.failed(PeerID.member(8), number: 4)) == [.scheduleRetry(PeerID.member(8))])
        }
        #expect(reconciliation.handle(.failed(PeerID.member(8), number: 4)) == [])
    }

    /// Nodes that build, are partitioned and reconnect; each runs the core and performs its effects.
    private struct Cluster {
        struct Node {
            var reconciliation = Reconciliation(started: 0)
            var records: [Int: (outputs: [LayerChain?], stored: Int64)] = [:]
            var dead: Set<Int> = []
            var effects: [Reconciliation.Effect] = []
        }

        var nodes: [Node]
        var groups: [Int]
        var now: Int64 = 1_000
        var runs: UInt64 = 0
        var random: SplitMix64

        init(seed: UInt64, count: Int) {
            nodes = Array(repeating: Node(), count: count)
            groups = Array(repeating: 0, count: count)
            random = SplitMix64(seed: seed)
        }

        /// Resolves a key on a node: by its own record, a reachable node's record, or a run.
        ///
        /// While the node considers unreachable members live, it waits for their claims.
        mutating func build(_ key: Int, at node: Int) {
            guard nodes.indices.allSatisfy({ groups[$0] == groups[node] || nodes[node].dead.contains($0) }) else {
                return
            }
            guard !nodes.indices.contains(where: { groups[$0] == groups[node] && nodes[$0].records[key] != nil }) else {
                return
            }
            runs += 1
            var layer = LayerDescriptor(id: Digest.of("run \(runs)".utf8), bytes: 1)
            // Clocks differ.
            layer.created = now + Int64.random(in: -30...30, using: &random)
            nodes[node].records[key] = ([LayerChain([layer])], now)
        }

        /// Lets a member detect failures and returns, independently of the others.
        mutating func notice(_ node: Int) {
            for other in nodes.indices where other != node {
                let isApart = groups[other] != groups[node]
                guard isApart != nodes[node].dead.contains(other) else { continue }
                if isApart { nodes[node].dead.insert(other) } else { nodes[node].dead.remove(other) }
                let event: Reconciliation.Event =
                    isApart ? .died(PeerID.member(other), at: now) : .up(PeerID.member(other), started: 0, at: now)
                nodes[node].effects += nodes[node].reconciliation.handle(event)
            }
        }

        mutating func carryOut(_ node: Int) {
            guard !nodes[node].effects.isEmpty else { return }
            switch nodes[node].effects.removeFirst() {
            case .scheduleRetry(let peer): nodes[node].effects += nodes[node].reconciliation.handle(.retryDue(peer))
            case .compare(let peer, let since, let number):
                let other = Int(peer.rawValue)
                guard groups[other] == groups[node], Int.random(in: 0..<4, using: &random) > 0 else {
                    nodes[node].effects += nodes[node].reconciliation.handle(.failed(peer, number: number))
                    return
                }
                var hasBetter = false
                for (key, own) in nodes[node].records where own.stored >= since {
                    guard let theirs = nodes[other].records[key] else { continue }
                    let ranks = (ResultRank(own.outputs), ResultRank(theirs.outputs))
                    hasBetter = hasBetter || ranks.0 < ranks.1
                    if ranks.1 < ranks.0 { nodes[node].records[key] = (theirs.outputs, now) }
                }
                if hasBetter {
                    nodes[other].effects += nodes[other].reconciliation.handle(
                        .requested(PeerID.member(node), since: since))
                }
                nodes[node].effects += nodes[node].reconciliation.handle(.compared(peer, number: number))
            }
        }
    }

    @Test(arguments: withCommitSeeds(0..<200))
    func `after any partitions, all nodes converge on the same result for each key`(seed: UInt64) {
        var cluster = Cluster(seed: seed, count: 5)
        var random = SplitMix64(seed: seed ^ 0x5EED)
        for _ in 0..<600 {
            cluster.now += Int64.random(in: 0...4, using: &random)
            let node = Int.random(in: 0..<5, using: &random)
            switch Int.random(in: 0..<24, using: &random) {
            case 0: cluster.groups = (0..<5).map { _ in Int.random(in: 0..<3, using: &random) }
            case 1: cluster.groups = Array(repeating: 0, count: 5)
            case 2..<10: cluster.build(Int.random(in: 0..<12, using: &random), at: node)
            case 10..<17: cluster.notice(node)
            default: cluster.carryOut(node)
            }
        }
        cluster.groups = Array(repeating: 0, count: 5)
        for node in 0..<5 { cluster.notice(node) }
        for _ in 0..<400 { for node in 0..<5 { cluster.carryOut(node) } }
        for key in 0..<12 {
            let results = Set(cluster.nodes.compactMap { $0.records[key].map { ResultRank($0.outputs) } })
            #expect(results.count <= 1, "seed \(seed), key \(key): \(results.count) results")
        }
    }
}
