import ClusterModel
import LLB
import OCI
import Scheduler
import Solver
import Testing

@Suite struct StepEstimateTests {
    private func step(_ build: BuildID, chain: Double, isSmall: Bool = false) -> SlotRequest {
        SlotRequest(
            build: build,
            estimate: StepEstimate(seconds: 10, chainSeconds: chain, buildSeconds: chain, isSmall: isSmall))
    }

    /// Returns the start order of steps that are queued behind a running one for the only slot.
    private func order(_ steps: [SlotRequest]) -> [Int] {
        var (queue, order) = (SlotQueue(slots: 1), [-1])
        _ = queue.handle(.requested(-1, SlotRequest(build: "first")), at: .zero)
        for (ticket, step) in steps.enumerated() { _ = queue.handle(.requested(ticket, step), at: .zero) }
        while case .grant(let ticket, _) = queue.handle(.left(order[order.count - 1]), at: .zero).first {
            order.append(ticket)
        }
        return Array(order.dropFirst())
    }

    @Test func `small builds start first and long critical paths next, without starving other steps`() {
        let (short, long) = (step("short", chain: 20), step("long", chain: 1e9))
        let small = step("small", chain: 1, isSmall: true)
        #expect(order([short, step("long", chain: 90), long, small]) == [3, 2, 1, 0])
        #expect(order([short] + Array(repeating: small, count: 9)).firstIndex(of: 0) == SlotQueue.smallStreakMax)
        #expect(order([short] + Array(repeating: long, count: 300)).prefix(258).contains(0))
    }

    @Test func `a step's expected wait includes the running step and more urgent ones`() {
        var queue = SlotQueue(slots: 1)
        for (ticket, chain) in [10.0, 20, 90].enumerated() {
            _ = queue.handle(.requested(ticket, step("\(ticket)", chain: chain)), at: .zero)
        }
        let waits = [5.0, 50, .nan].map {
            queue.expectedWait(of: StepEstimate(seconds: 1, chainSeconds: $0), behind: [], at: .zero + .seconds(4))
        }
        #expect(waits == [26, 16, 26])
    }

    @Test func `a long queue moves steps behind its most urgent one, and reuses their target`() {
        let steps = (0..<40).map {
            RebalancePolicy.Step(
                number: $0, since: .zero, inputs: [],
                estimate: StepEstimate(seconds: 10, chainSeconds: Double(99 - $0)))
        }
        let peers = (2...200).map { NodeInfo(peer: PeerID(rawValue: $0), slots: 1) }
        let own = PeerID(rawValue: 1)
        var (rebalancer, takers) = (RebalancePolicy(node: own), [PeerID]())
        for round in 1...4 {
            let now = MonotonicInstant.zero + .seconds(2 * round)
            var effects = rebalancer.handle(.due(steps, peers: peers), at: now)
            while case .ask(let query) = effects.first {
                let offers = ((query.includesCoordinator ? [own] : []) + query.peers).map { peer in
                    var offer = Candidate(
                        peer: peer, slots: 1, running: 1, queued: 1, bytesToPull: 0, isRebalancing: true)
                    // The first step waits as long here as anywhere.
                    let behind: Double = 99 - (query.estimate?.chainSeconds ?? 99)
                    offer.waitSeconds = peer == own ? 10 + 10 * behind : takers.contains(peer) ? 9 : 10
                    return offer
                }
                effects = rebalancer.handle(.offered(offers), at: now)
            }
            for case .requeue(_, let taker) in effects { takers.append(taker) }
        }
        #expect(takers.count > 1 && Set(takers).count == 1, "\(takers)")
    }

    @Test func `a queue is compared with fewer nodes while no step moves`() {
        let steps = [
            RebalancePolicy.Step(
                number: 1, since: .zero, inputs: [], estimate: StepEstimate(seconds: 10, chainSeconds: 10))
        ]
        let peers = (2...30).map { NodeInfo(peer: PeerID(rawValue: $0), slots: 1) }
        let own = PeerID(rawValue: 1)
        var (rebalancer, queried) = (RebalancePolicy(node: own), [Int]())
        for (round, ownWait) in [10.0, 10, 10, 100, 10].enumerated() {
            let now = MonotonicInstant.zero + .seconds(2 * round + 2)
            var effects = rebalancer.handle(.due(steps, peers: peers), at: now)
            while case .ask(let query) = effects.first {
                if query.includesCoordinator { queried.append(query.peers.count) }
                let offers = ((query.includesCoordinator ? [own] : []) + query.peers).map { peer in
                    var offer = Candidate(peer: peer, slots: 1, running: 1, queued: 1, bytesToPull: 0)
                    offer.waitSeconds = peer == own ? ownWait : 10
                    return offer
                }
                effects = rebalancer.handle(.offered(offers), at: now)
            }
        }
        // The fourth round moves the step. Its target is one of the eight nodes of the fifth.
        #expect(queried == [8, 4, 2, 2, 8])
    }

    @Test func `all coordinators query the same estimate owner, and few of them in a large cluster`() throws {
        let (peers, coordinator) = ((1...500).map { PeerID(rawValue: $0) }, PeerID(rawValue: 777))
        let names = (1...100).map { StepName(String(repeating: "x", count: $0)) }
        let asked = EstimateOwners.queries(for: names, coordinator: coordinator, peers: peers)
        #expect((2...8).contains(asked.count))
        for (owner, names) in asked {
            #expect(EstimateOwners.owner(of: try #require(names.last), among: peers.reversed()) == owner)
        }
    }
}
