internal import CacheMap
internal import ClusterModel
internal import OCI

/// The choice of a node for one segment: which nodes to ask, in which order, and whose offer wins.
struct PlacementSearch: Sendable {
    private let assignment: Assignment
    private let step: SlotRequest?
    private let home: PeerID
    /// Peers that may have the segment.
    private let peers: [KnownNode]
    private let runSeconds: Double
    private let layers: [LayerDescriptor]
    private let bytes: Int64
    /// Groups that were not asked yet, best standing first.
    private var groups: ArraySlice<[PeerID]>
    /// The node on which the segment began, if it can go on there.
    private let begunAt: PeerID?
    private var asked: Set<PeerID> = []
    /// What this home had given to each node when the question was put.
    private var given: [PeerID: Int] = [:]
    /// The best of those that were asked first.
    private var silent: PeerID?

    init(_ request: PlacementRequest, home: KnownNode, peers: [KnownNode], runSeconds: Double) {
        assignment = request.assignment
        step = request.step
        self.home = home.peer
        self.runSeconds = runSeconds
        let peers = peers.filter { !$0.isSuspect && $0.standing != .draining && $0.runs(request.platform) }
        self.peers = peers
        // For a platform that is not its own this node has an emulator at most.
        let nodes = peers + (peers.isEmpty || home.runs(request.platform) ? [home] : [])
        groups = Placement.groups(nodes.map { ($0.peer, $0.standing) }, excluding: request.assignment.excluded)[...]
        begunAt = request.assignment.node.flatMap { node in
            // A draining home is asked again after all others: its steps would end with it.
            let goesOn = nodes.contains { $0.peer == node && $0.standing < .draining }
            return goesOn && !request.assignment.excluded.contains(node) ? node : nil
        }
        var seen: Set<Digest> = []
        layers = (assignment.inputs + assignment.sideInputs).flatMap(\.chain.layers).filter {
            seen.insert($0.id).inserted
        }
        bytes = layers.totalBytes
    }

    /// A segment stays where it began; else the first group is asked.
    mutating func begin(_ outstanding: [PeerID: Int]) -> PlacementQueue.Order {
        begunAt.map { .settle(PlacementDecision(node: $0)) } ?? ask(outstanding)
    }

    /// The best offer wins; without any the next group is asked.
    mutating func offered(_ candidates: [Candidate], _ outstanding: [PeerID: Int]) -> PlacementQueue.Order {
        for candidate in candidates {
            precondition(asked.contains(candidate.peer), "\(candidate.peer) made an offer and was not asked")
        }
        let ranked = rank(candidates.map { $0.counting(given[$0.peer] ?? 0) })
        guard let first = ranked.first else { return ask(outstanding) }
        return .settle(PlacementDecision(node: first.candidate.peer, candidates: ranked))
    }

    private mutating func ask(_ outstanding: [PeerID: Int]) -> PlacementQueue.Order {
        // No offer has come in time: one of the nodes may be slow rather than gone.
        guard let group = groups.popFirst() else { return .settle(silent.map { PlacementDecision(node: $0) }) }
        given = outstanding
        let members = Set(group)
        let best = rank(peers.filter { members.contains($0.peer) }.map(estimate), best: Placement.askedMax)
        let question = PlacementQuestion(
            asksHome: group.contains(home), peers: best.map(\.candidate.peer), layers: layers,
            primary: assignment.inputs.first?.chain.layers.count ?? 0, step: step)
        silent = silent ?? question.peers.first
        asked = Set(question.peers + (question.asksHome ? [home] : []))
        return .ask(question)
    }

    /// What gossip says of a peer, as if it were an offer.
    private func estimate(_ node: KnownNode) -> Candidate {
        let holdsInput = assignment.inputs.first?.holders.contains(node.peer) ?? false
        return Candidate(
            peer: node.peer, slots: node.slots, running: node.running, queued: node.queued,
            bytesToPull: holdsInput ? 0 : bytes, holdsPrimaryInput: holdsInput
        ).counting(given[node.peer] ?? 0)
    }

    private func rank(_ candidates: [Candidate], best count: Int = .max) -> [RankedCandidate] {
        Placement.rank(candidates, runSeconds: runSeconds, home: home, key: assignment.key.digest, best: count)
    }
}

extension Candidate {
    /// The candidate with a load of at least the `given` vertices that a home has with it: its own word may be older.
    func counting(_ given: Int) -> Candidate {
        var candidate = self
        candidate.running = max(running, min(slots, given))
        candidate.queued = max(queued, given - slots)
        let unseen = candidate.running + candidate.queued - running - queued
        candidate.waitSeconds = waitSeconds.map {
            $0 + Double(unseen) * Placement.runSecondsDefault / Double(max(1, slots))
        }
        return candidate
    }
}
