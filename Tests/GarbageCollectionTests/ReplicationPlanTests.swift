import ClusterModel
import GarbageCollection
import OCI
import Testing

struct ReplicationPlanTests {
    @Test(arguments: UInt64(0)..<64)
    func `each result is replicated to nodes that accept it, and existing holders are asked first`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        let nodes = (0...random.next() % 6).map { _ in PeerID(rawValue: random.next()) }
        let unwilling = nodes.prefix(Int(random.next() % 4))
        let copies = Int(1 + random.next() % 3)
        let results = (UInt8(0)..<20).map { number in
            ReplicationPlan.Item(anchor: Digest.of([number % 5]), hinted: nodes.filter { _ in random.next() % 4 == 0 })
        }
        var plan = ReplicationPlan(results, copies: copies, placement: ReplicaPlacement(among: nodes))
        while case let round = plan.nextRound(), !round.isEmpty {
            for (target, requested) in round {
                if unwilling.contains(target) {
                    if random.next() % 2 == 0 { plan.markFailed(on: target) }
                } else {
                    for index in requested { plan.markStored(index, by: target) }
                }
            }
        }
        let possible = min(copies, nodes.count - unwilling.count)
        for (result, keepers) in zip(results, plan.confirmedBy) {
            let holders = result.hinted.count { !unwilling.contains($0) }
            let moved = keepers.count { !result.hinted.contains($0) }
            #expect([keepers.count, Set(keepers).count, moved] == [possible, possible, max(0, possible - holders)])
        }
    }

    @Test func `nodes in other zones are asked before existing holders, and the others if they all refuse`() {
        let nodes = (UInt64(1)...9).map(PeerID.init(rawValue:))
        let item = ReplicationPlan.Item(anchor: Digest.of([1]), hinted: [nodes[0]])
        let zones = Dictionary(uniqueKeysWithValues: nodes.suffix(7).map { ($0, "b") })
        var plan = ReplicationPlan(
            [item], copies: 1, placement: ReplicaPlacement(among: nodes, zones: zones),
            apartFrom: [PeerID(rawValue: 10)])
        var asked: [PeerID] = []
        while let next = plan.nextRound().first { asked.append(next.target) }
        #expect(Set(asked.prefix(5)).isSubset(of: nodes.suffix(7)))
        #expect(Array(asked.dropFirst(5)) == [nodes[0], nodes[1]])
    }

    @Test func `of a layer's holders, only as many as the required replicas rely on no other node`() {
        let nodes = Set((UInt64(1)...5).map(PeerID.init(rawValue:)))
        for copies in 1...5 {
            let keeping = nodes.count {
                ReplicaRanking.keepers(of: Digest.of([1]), among: nodes, before: $0, copies: copies).isEmpty
            }
            #expect(keeping == copies)
        }
    }
}
