import ClusterModel
import OCI
import Scheduler
import Solver
import Testing

@Suite struct RebalancePolicyTests {
    private func peer(_ number: UInt64) -> PeerID { PeerID(rawValue: number) }

    /// Returns a step whose input takes two seconds to transfer.
    private func step(_ number: Int, excludedNodes: [PeerID] = [], platform: Platform? = nil) -> RebalancePolicy.Step {
        let chain = LayerChain([LayerDescriptor(id: Digest.of([1]), bytes: 200_000_000)])
        return RebalancePolicy.Step(
            number: number, since: .zero, constraints: PlacementConstraints(platform: platform),
            inputs: [Assignment.Input(chain: chain, holders: [])], excludedNodes: excludedNodes)
    }

    /// Runs one round in which nodes answer with their gossiped load; returns the target of each moved step.
    private func round(_ steps: [RebalancePolicy.Step], _ peers: [NodeInfo], after seconds: Double) -> [Int: PeerID] {
        var rebalancer = RebalancePolicy(node: peer(1))
        let now = MonotonicInstant.zero + .seconds(seconds)
        var (effects, moves) = (rebalancer.handle(.due(steps, peers: peers), at: now)[...], [Int: PeerID]())
        while let effect = effects.popFirst() {
            switch effect {
            case .requeue(let number, let node), .prefetch(let number, let node): moves[number] = node
            case .ask(let query):
                let offers = peers.filter { query.peers.contains($0.peer) }.map {
                    Candidate(
                        peer: $0.peer, slots: $0.slots, running: $0.running, queued: $0.queued,
                        bytesToPull: query.layers.totalBytes)
                }
                effects += rebalancer.handle(.offered(offers), at: now)
            }
        }
        return moves
    }

    @Test func `the oldest step moves to a free slot once it has waited as long as its inputs take to transfer`() {
        let peers = [NodeInfo(peer: peer(2), slots: 2, running: 2), NodeInfo(peer: peer(3), slots: 2, running: 1)]
        #expect(round([step(1), step(2)], peers, after: 1.9).isEmpty)
        #expect(round([step(1), step(2)], peers, after: 2) == [1: peer(3)])
        let joined = [NodeInfo(peer: peer(4), slots: 2)]
        #expect(round([step(1), step(2), step(3)], joined, after: 2) == [1: peer(4), 2: peer(4)])
    }

    /// Returns whether a step of 10 s moves to the only peer, which has its inputs.
    private func moves(wait: Double, isBusy: Bool, slowdown: Double = 1, resultBytes: Int64 = 0) -> Bool {
        var estimate = StepEstimate(seconds: 10, chainSeconds: 10)
        (estimate.segmentSeconds, estimate.resultBytes) = (10, resultBytes)
        let step = RebalancePolicy.Step(number: 1, since: .zero, inputs: [], estimate: estimate)
        var own = Candidate(peer: peer(1), slots: 1, running: 1, queued: 1, bytesToPull: 0)
        var other = Candidate(peer: peer(2), slots: 1, running: isBusy ? 1 : 0, queued: 0, bytesToPull: 0)
        own.waitSeconds = wait
        (other.waitSeconds, other.slowdown, other.linkRate) = (0, slowdown, 5_000_000)
        var rebalancer = RebalancePolicy(node: peer(1))
        let now = MonotonicInstant.zero + .seconds(1)
        var effects = rebalancer.handle(.due([step], peers: [NodeInfo(peer: peer(2), slots: 1)]), at: now)
        while case .ask(let query)? = effects.last {
            effects = rebalancer.handle(.offered(query.includesCoordinator ? [own, other] : [other]), at: now)
        }
        return effects == [.requeue(1, to: peer(2))]
    }

    @Test(arguments: [false, true])
    func `a step moves only if it would wait longer than a slow CPU or its result's return costs`(isBusy: Bool) {
        #expect(moves(wait: 7, isBusy: isBusy, slowdown: 1.9, resultBytes: 1_000_000))
        #expect(!moves(wait: 25, isBusy: isBusy, slowdown: 4))
        #expect(moves(wait: 50, isBusy: isBusy, slowdown: 4))
        #expect(!moves(wait: 25, isBusy: isBusy, resultBytes: 150_000_000))
        #expect(moves(wait: 50, isBusy: isBusy, resultBytes: 150_000_000))
    }

    @Test func `no step moves to a node on which its coordinator would not place it`() {
        let (own, other) = (Platform(os: "linux", architecture: "amd64"), Platform(os: "linux", architecture: "arm64"))
        let peers = [
            NodeInfo(peer: peer(2), condition: .draining, slots: 1),
            NodeInfo(peer: peer(3), condition: .notReady, slots: 1),
            NodeInfo(peer: peer(4), isSuspect: true, slots: 1), NodeInfo(peer: peer(5), platforms: [other], slots: 1),
            NodeInfo(peer: peer(6), slots: 1), NodeInfo(peer: peer(7), slots: 2, running: 1, queued: 1),
            NodeInfo(peer: peer(8), condition: .degraded, slots: 1),
        ]
        let steps = [step(1, excludedNodes: [peer(6)], platform: own)]
        #expect(round(steps, peers, after: 4).isEmpty)
        #expect(round(steps, peers, after: RebalancePolicy.degradedWaitSeconds) == [1: peer(8)])
    }

    @Test func `a queued step moves only to a node that satisfies its constraints`() throws {
        var waiting = step(1)
        waiting.constraints.entitlements = ["network.host"]
        waiting.constraints.labels = [try #require(LabelConstraint(flag: "disk=ssd"))]
        var peers = (2...4).map { NodeInfo(peer: peer($0), slots: 1) }
        peers[0].labels = ["disk": "ssd"]
        peers[1].capabilities = NodeCapabilities(entitlements: ["network.host"])
        #expect(round([waiting], peers, after: 4).isEmpty)
        (peers[2].labels, peers[2].capabilities) = (peers[0].labels, peers[1].capabilities)
        #expect(round([waiting], peers, after: 4) == [1: peer(4)])
    }

    @Test func `a suggested node that was not chosen is excluded, and a step that moves too often is pinned`() {
        var moves = RequeueState(PlacementRequest(assignment: .example, segment: []))
        var excludedNodes = [moves.placed(on: peer(1))]
        while excludedNodes.last != .some(nil), moves.requeued(for: peer(2)) {
            excludedNodes.append(moves.placed(on: peer(1)))
        }
        #expect(excludedNodes.prefix(2) == [[], [peer(2)]] && excludedNodes.count == RequeueState.movesMax + 1)
    }

    @Test func `a peer that reports a change is queried in the next round, and only once`() {
        let peers = (2...100).map { NodeInfo(peer: peer($0), slots: 1) }
        for changed in peers.map(\.peer) {
            var policy = RebalancePolicy(node: peer(1))
            let effects = policy.handle(.due([step(1)], peers: peers, changed: [changed]), at: .zero + .seconds(1))
            var queried: [PeerID] = []
            if case .ask(let query)? = effects.last { queried = query.peers }
            #expect(queried.count { $0 == changed } == 1)
            #expect(queried.count < 10)
        }
    }

    @Test func `the first round is early, and only for a step that can be prefetched`() {
        let (first, peers) = (RebalancePolicy.delay(beforeRound: 0), [NodeInfo(peer: peer(2), slots: 1)])
        var prefetched = step(2)
        prefetched.canPrefetch = true
        #expect(round([step(1)], peers, after: first.inSeconds).isEmpty)
        #expect(round([prefetched], peers, after: first.inSeconds) == [2: peer(2)])
        #expect(first + RebalancePolicy.delay(beforeRound: 1) == RebalancePolicy.interval)
    }
}
