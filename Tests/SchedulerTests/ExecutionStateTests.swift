import CacheMap
import ClusterModel
import OCI
import Scheduler
import Solver
import Testing

/// The ways in which a step obtains a claim, or the result of another run.
@Suite struct ExecutionStateTests {
    private let key = CacheKey(Digest.of([1]))
    private let coordinator = PeerID(rawValue: 1)
    private let peers = (2...6).map { PeerID(rawValue: $0) }

    private func record(on holders: PeerID...) -> FoundRecord {
        FoundRecord(canonicalKey: key, result: VertexResult(outputs: [.scratch], holders: holders.map(Holder.node)))
    }

    // MARK: Claims

    @Test func `arbiters are tried in rendezvous order, and then the step runs without a claim`() {
        var search = ClaimSearch(key: key, claimant: coordinator)
        var left = [coordinator] + peers
        for _ in 0..<ClaimSearch.attemptsMax {
            let owner = RendezvousHash.owner(of: key.digest, among: left)
            #expect(search.nextArbiter(among: peers) == owner)
            if owner != coordinator { left.removeAll { $0 == owner } }
        }
        #expect(search.nextArbiter(among: peers) == nil)
    }

    @Test func `a single node retries its own arbiter after a refused claim`() {
        var search = ClaimSearch(key: key, claimant: coordinator)
        for _ in 0..<ClaimSearch.attemptsMax { #expect(search.nextArbiter(among: []) == coordinator) }
        #expect(search.nextArbiter(among: []) == nil)
    }

    @Test func `waiting claims are notified of the key's holder, also when it changes`() {
        var arbiter = ClaimArbiter()
        let ids = (0..<3).map { ClaimID(number: $0) }
        #expect(arbiter.claim(key, by: ids[0], from: peers[0]) == [.grant(ids[0])])
        #expect(arbiter.claim(key, by: ids[1], from: peers[1]) == [.notify(ids[1], holder: peers[0])])
        #expect(arbiter.claim(key, by: ids[2], from: peers[2]) == [.notify(ids[2], holder: peers[0])])
        #expect(arbiter.release(ids[0]) == [.grant(ids[1]), .notify(ids[2], holder: peers[1])])
    }

    // MARK: Steps

    @Test func `a step uses a local record first, then a claim whose outcome a holder confirms`() {
        var state = ExecutionState()
        #expect(state.handle(.started) == .lookUp)
        #expect(state.handle(.lookedUp(nil)) == .claim(rejecting: nil))
        #expect(state.handle(.outcome(.record(record(on: peers[0], peers[1])))) == .confirm(at: peers[0]))
        #expect(state.handle(.confirmed(nil)) == .confirm(at: peers[1]))
        #expect(state.handle(.confirmed(record(on: peers[1]))) == .take(record(on: peers[1])))
    }

    @Test func `a step runs without a claim after repeated unconfirmed outcomes`() {
        var state = ExecutionState()
        var effect = state.handle(.started)
        for rejection in 0..<ExecutionState.rejectionsMax {
            #expect(effect == .lookUp)
            #expect(state.handle(.lookedUp(nil)) == .claim(rejecting: rejection == 0 ? nil : peers[0]))
            #expect(state.handle(.outcome(.record(record(on: peers[0])))) == .confirm(at: peers[0]))
            effect = state.handle(.confirmed(nil))
        }
        #expect(effect == .runUnclaimed)
    }

    @Test func `a step fails when another node's run of it has failed`() {
        var state = ExecutionState()
        _ = state.handle(.started)
        _ = state.handle(.lookedUp(nil))
        let failure = VertexFailure("exit code: 3", exitCode: 3)
        #expect(state.handle(.outcome(.failed(failure))) == .fail(failure))
    }

    // MARK: Records

    @Test func `the record comes from the least busy peer and lists the other holders too`() {
        var search = RecordSearch()
        #expect(search.handle(.hinted(peers)) == .ask(Array(peers.prefix(RecordSearch.queriedMax))))
        let answers: [PeerID: RecordSearch.Answer] = [
            peers[0]: .timedOut, peers[1]: .held(load: 4), peers[2]: .held(load: 1),
        ]
        #expect(search.handle(.answered(answers)) == .confirm(at: peers[2]))
        #expect(search.handle(.confirmed(nil)) == .confirm(at: peers[1]))
        let found = search.handle(.confirmed(record(on: peers[1])))
        #expect(found == .found(record(on: peers[1], peers[2])))
    }

    @Test(arguments: [(RecordSearch.Answer.held(load: 9), [1, 0]), (.timedOut, [0, 1]), (.denied, [0])])
    func `a prefetched record is preferred only if its peer reports the key`(answer: RecordSearch.Answer, order: [Int])
    {
        var search = RecordSearch(prefetching: peers[1])
        _ = search.handle(.hinted([peers[0], peers[1]]))
        var effects = [search.handle(.answered([peers[0]: .held(load: 0), peers[1]: answer]))]
        for _ in order { effects.append(search.handle(.confirmed(nil))) }
        #expect(effects == order.map { .confirm(at: peers[$0]) } + [.missed])
    }

    @Test func `a record search misses without a digest hit, or when no peer has the key`() {
        var search = RecordSearch()
        #expect(search.handle(.hinted([])) == .missed)
        #expect(search.handle(.hinted([peers[0], peers[1]])) == .ask([peers[0], peers[1]]))
        #expect(search.handle(.answered([peers[0]: .denied, peers[1]: .timedOut])) == .confirm(at: peers[1]))
        #expect(search.handle(.confirmed(nil)) == .missed)
    }
}
