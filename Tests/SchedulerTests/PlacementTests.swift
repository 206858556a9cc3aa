import ClusterModel
import OCI
import Solver
import Testing

@testable import Scheduler

@Suite struct PlacementTests {
    private let key = Digest.of([1])
    private let coordinator = PeerID(rawValue: 1)

    private func node(
        _ id: UInt64, slots: Int = 4, running: Int = 0, queued: Int = 0, pull: Int64 = 0, holds: Bool = false
    ) -> Candidate {
        Candidate(
            peer: PeerID(rawValue: id), slots: slots, running: running, queued: queued, bytesToPull: pull,
            holdsPrimaryInput: holds)
    }

    @Test func `a step waits at the holder unless its inputs are small or the move pays on a slow link`() {
        func choice(holderSlots: Int, pull: Int64, seconds: Double) -> UInt64? {
            let candidates = [node(1, slots: holderSlots, running: 1, holds: true), node(2, pull: pull)]
            let ranked = Placement.rank(candidates, runSeconds: seconds, coordinator: coordinator, key: key)
            #expect(ranked.first?.candidate.peer.rawValue == 2)
            return Placement.preferringHolder(ranked).first?.candidate.peer.rawValue
        }
        #expect(choice(holderSlots: 1, pull: 2_000_000, seconds: 2) == 2)
        #expect(choice(holderSlots: 1, pull: 160_000_000, seconds: 2) == 1)
        #expect(choice(holderSlots: 1, pull: 160_000_000, seconds: 600) == 1)
        #expect(choice(holderSlots: 2, pull: 160_000_000, seconds: 10) == 1)
        #expect(choice(holderSlots: 2, pull: 160_000_000, seconds: 600) == 2)
    }

    @Test func `a slow link raises the pull time and the penalty`() {
        var busy = node(2, slots: 1, running: 1, pull: 100_000_000)
        let assumed = Placement.rank(busy, runSeconds: 1)
        busy.linkRate = 10_000_000
        let measured = Placement.rank(busy, runSeconds: 1)
        #expect(measured.pullSeconds == 10 && measured.penaltySeconds == 10 * assumed.penaltySeconds)
    }

    private func best(_ candidates: [Candidate], seconds: Double = 2) -> UInt64? {
        Placement.rank(candidates, runSeconds: seconds, coordinator: coordinator, key: key).first?.candidate.peer
            .rawValue
    }

    @Test func `the coordinator wins a tie between idle nodes`() {
        #expect(best([node(2), node(1), node(3)]) == 1)
    }

    @Test func `the holder of the root filesystem wins a tie against the coordinator`() {
        #expect(best([node(1), node(2, holds: true)]) == 2)
    }

    @Test func `a full coordinator loses when pulling is faster than waiting`() {
        #expect(best([node(1, slots: 1, running: 1), node(2, pull: 10_000_000)]) == 2)
        #expect(best([node(1, slots: 1, running: 1), node(2, pull: 10_000_000_000)]) == 1)
    }

    @Test func `a second branch goes to an idle node when its inputs are small`() {
        #expect(best([node(1, slots: 2, running: 1), node(2, slots: 2, pull: 1_000_000)]) == 2)
        #expect(best([node(1, slots: 2, running: 1), node(2, slots: 2, pull: 1_000_000_000)]) == 1)
    }

    @Test func `a short step stays on the node that has its inputs`() {
        #expect(best([node(1, slots: 2, running: 1), node(2, slots: 2, pull: 20_000_000)], seconds: 0.05) == 1)
    }

    @Test func `the score is the longer of queue delay and pull time, plus run time and link penalty`() {
        let ranked = Placement.rank(node(2, slots: 2, running: 2, queued: 2, pull: 100_000_000), runSeconds: 4)
        #expect(ranked.queueDelaySeconds == 6)
        #expect(ranked.pullSeconds == 1)
        #expect(ranked.runSeconds == 6)
        #expect(ranked.scoreSeconds == 12 + Placement.linkPenalty)
    }

    @Test func `a tie between peers is broken by the segment's key`() {
        let candidates = [node(2), node(3), node(4)]
        let first = best(candidates)
        #expect(best(candidates.reversed()) == first)
        let winners = (0..<60).map { byte in
            Placement.rank(candidates, runSeconds: 1, coordinator: coordinator, key: Digest.of([UInt8(byte)])).first?
                .candidate.peer
        }
        #expect(Set(winners).count == 3)
    }
}
