import ClusterModel
import GarbageCollection
import OCI
import Testing

struct ReplicationPlanTests {
    @Test(arguments: UInt64(0)..<64)
    func `each result gets its copies from willing nodes, and holders are asked first`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        let nodes = (0...random.next() % 6).map { _ in PeerID(rawValue: random.next()) }
        let unwilling = nodes.prefix(Int(random.next() % 4))
        let copies = Int(1 + random.next() % 3)
        let results = (UInt8(0)..<20).map { number in
            ReplicationPlan.Wanted(anchor: Digest.of([number % 5]), hinted: nodes.filter { _ in random.next() % 4 == 0 })
        }
        var plan = ReplicationPlan(results, copies: copies, among: nodes)
        while case let round = plan.nextRound(), !round.isEmpty {
            for (taker, asked) in round {
                if unwilling.contains(taker) {
                    if random.next() % 2 == 0 { plan.giveUp(on: taker) }
                } else {
                    for index in asked { plan.kept(index, by: taker) }
                }
            }
        }
        let possible = min(copies, nodes.count - unwilling.count)
        for (result, keepers) in zip(results, plan.keepers) {
            let holders = result.hinted.count { !unwilling.contains($0) }
            let moved = keepers.count { !result.hinted.contains($0) }
            #expect([keepers.count, Set(keepers).count, moved] == [possible, possible, max(0, possible - holders)])
        }
    }

    @Test func `as many holders as there have to be copies count on nobody`() {
        let nodes = Set((UInt64(1)...5).map(PeerID.init(rawValue:)))
        for copies in 1...5 {
            let keeping = nodes.count {
                ReplicaRanking.keepers(of: Digest.of([1]), among: nodes, before: $0, copies: copies).isEmpty
            }
            #expect(keeping == copies)
        }
    }
}
