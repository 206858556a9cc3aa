internal import CacheMap
internal import ClusterModel
internal import OCI
internal import Solver

/// The search for one segment's node: it decides which nodes to query, in which order, and whose offer wins.
struct PlacementSearch: Sendable {
    /// The number of peers per condition whose gossiped load is compared.
    ///
    /// In larger clusters that load is too stale to be useful.
    private static let sampledMax = 32
    /// The number of input holders that are queried regardless of their load: a busy holder may still be faster than a
    /// pull.
    private static let holdersMax = 2

    private let assignment: Assignment
    private let constraints: PlacementConstraints
    private let step: SlotRequest?
    private let prefersHolder: Bool
    private let nodesWithMounts: Set<PeerID>
    private let coordinator: PeerID
    /// The peers that are eligible for the segment.
    private let peers: [NodeInfo]
    private let receivers: [PeerID]
    private let runSeconds: Double
    private let resultBytes: Int64
    private let layers: [LayerDescriptor]
    private let bytes: Int64
    /// The groups that have not been queried yet, best condition first.
    private var groups: ArraySlice<[PeerID]>
    /// The node on which the segment started, if it can continue there.
    private let segmentNode: PeerID?
    private var queried: Set<PeerID> = []
    /// The coordinator's unfinished vertices per node at the time of the query.
    private var assigned: [PeerID: Int] = [:]
    /// The best node of the first query; it gets the segment if no node answers.
    private var fallbackNode: PeerID?

    /// `receivers` are running a step of this coordinator with the same primary input.
    init(
        _ request: PlacementRequest, coordinator: NodeInfo, peers: [NodeInfo], receivers: [PeerID], runSeconds: Double,
        resultBytes: Int64
    ) {
        assignment = request.assignment
        step = request.step
        prefersHolder = request.prefersHolder
        nodesWithMounts = request.nodesWithMounts
        self.coordinator = coordinator.peer
        self.receivers = receivers
        self.runSeconds = runSeconds
        self.resultBytes = resultBytes
        let constraints = request.constraints.resolved(among: [coordinator] + peers)
        self.constraints = constraints
        let own = constraints.isSatisfied(by: coordinator) ? [coordinator] : []
        // A draining coordinator is queried only after all other nodes, because its steps would end with it.
        let started = request.assignment.node.flatMap { node in (own + peers).first { $0.peer == node } }
            .flatMap { $0.condition < .draining && !$0.isSuspect && constraints.isSatisfied(by: $0) ? $0 : nil }
        segmentNode = constraints.coordinator == nil ? started?.peer : own.first?.peer
        var eligible: [NodeInfo] = []
        if segmentNode == nil {
            let takes = { (node: NodeInfo) in node.condition != .draining && constraints.isSatisfied(by: node) }
            eligible = Self.sampled(of: peers, for: request, with: receivers) { !$0.isSuspect && takes($0) }
            // The only suitable node may just have missed a probe: trying it is better than failing the build.
            if eligible.isEmpty, own.isEmpty {
                eligible = Self.sampled(of: peers, for: request, with: receivers, takes)
            }
        }
        self.peers = eligible
        groups = Placement.groups((eligible + own).map { ($0.peer, $0.condition) })[...]
        var seen: Set<Digest> = []
        layers = (assignment.inputs + assignment.secondaryInputs).flatMap(\.chain.layers).filter {
            seen.insert($0.id).inserted
        }
        bytes = layers.totalBytes
    }

    /// Samples the eligible peers: all that have inputs or the mounts, plus others from an offset derived from the key.
    private static func sampled(
        of peers: [NodeInfo], for request: PlacementRequest, with receivers: [PeerID],
        _ isEligible: (NodeInfo) -> Bool
    ) -> [NodeInfo] {
        let assignment = request.assignment
        let holders = (assignment.inputs + assignment.secondaryInputs).flatMap(\.holders).nodes
        let near = Array(request.nodesWithMounts.union(receivers + holders))
        let draw = assignment.key.digest.bytes.prefix(4).reduce(0) { $0 << 8 | Int($1) }
        let first = draw % max(1, peers.count)
        var (sampled, counts) = ([NodeInfo](), NodeCondition.allCases.map { _ in 0 })
        for part in [first..<peers.count, 0..<first] {
            for place in part {
                let (peer, kind) = (peers[place].peer, peers[place].condition.rawValue)
                guard counts[kind] < sampledMax || near.contains(peer), isEligible(peers[place]) else { continue }
                counts[kind] += 1
                sampled.append(peers[place])
            }
        }
        return sampled
    }

    /// Keeps a segment on the node where it started; otherwise queries the first group.
    mutating func begin(_ outstanding: [PeerID: Int]) -> PlacementQueue.Action {
        segmentNode.map { .finish(decision(for: $0)) } ?? ask(outstanding)
    }

    /// Chooses the best offer, or queries the next group if there is none.
    mutating func offered(_ candidates: [Candidate], _ outstanding: [PeerID: Int]) -> PlacementQueue.Action {
        for candidate in candidates {
            precondition(queried.contains(candidate.peer), "\(candidate.peer) made an offer without being queried")
        }
        var ranked = rank(
            candidates.map { offer in
                var offer = offer.counting(assigned[offer.peer] ?? 0)
                if receivers.contains(offer.peer) {
                    offer.sharedBytes = assignment.inputs.first?.chain.layers.totalBytes ?? 0
                }
                return offer
            })
        if prefersHolder { ranked = Placement.preferringHolder(ranked) }
        ranked = Placement.preferring(nodesWithMounts, in: ranked)
        guard let first = ranked.first else { return ask(outstanding) }
        return .finish(decision(for: first.candidate.peer, among: ranked))
    }

    private func decision(for node: PeerID, among candidates: [RankedCandidate] = []) -> PlacementDecision {
        PlacementDecision(node: node, candidates: candidates, constraints: constraints)
    }

    private mutating func ask(_ outstanding: [PeerID: Int]) -> PlacementQueue.Action {
        // No node answered in time, but one may be slow rather than dead.
        guard let group = groups.popFirst() else { return .finish(fallbackNode.map { decision(for: $0) }) }
        assigned = outstanding
        let members = peers.filter { group.contains($0.peer) }
        var best = rank(members.map(gossipCandidate), best: Placement.queriedMax).map(\.candidate.peer)
        // These take the places of others, because each query may meet a silent node.
        let free = members.filter { nodesWithMounts.contains($0.peer) }.map(gossipCandidate).filter { $0.freeSlots > 0 }
        let withMounts = rank(free, best: Self.holdersMax).map(\.candidate.peer)
        best = withMounts + best.filter { !withMounts.contains($0) }.prefix(Placement.queriedMax - withMounts.count)
        let holders = rank(members.compactMap(holderCandidate), best: Self.holdersMax).map(\.candidate.peer)
        for peer in holders + receivers where peer != coordinator && group.contains(peer) && !best.contains(peer) {
            best.append(peer)
        }
        let query = OfferQuery(
            includesCoordinator: group.contains(coordinator), peers: best, layers: layers,
            primary: assignment.inputs.first?.chain.layers.count ?? 0, step: step, estimate: step?.estimate,
            memoryBytes: step?.memoryBytes ?? 0)
        fallbackNode = fallbackNode ?? query.peers.first
        queried = Set(query.peers + (query.includesCoordinator ? [coordinator] : []))
        return .ask(query)
    }

    /// Derives a candidate from a peer's gossiped load.
    private func gossipCandidate(_ node: NodeInfo) -> Candidate {
        let holdsInput = assignment.inputs.first?.holders.contains(.node(node.peer)) ?? false
        return Candidate(
            peer: node.peer, slots: node.slots, running: node.running, queued: node.queued,
            bytesToPull: holdsInput ? 0 : bytes, holdsPrimaryInput: holdsInput
        ).counting(assigned[node.peer] ?? 0)
    }

    /// Returns a holder of some inputs as an idle candidate; nil for other nodes.
    private func holderCandidate(_ node: NodeInfo) -> Candidate? {
        let holds = { (input: Assignment.Input) in input.holders.contains(.node(node.peer)) }
        guard assignment.inputs.contains(where: holds) || assignment.secondaryInputs.contains(where: holds) else {
            return nil
        }
        let held = Set((assignment.inputs + assignment.secondaryInputs).filter(holds).flatMap(\.chain.layers).map(\.id))
        return Candidate(
            peer: node.peer, slots: node.slots, running: 0, queued: 0,
            bytesToPull: layers.filter { !held.contains($0.id) }.totalBytes)
    }

    private func rank(_ candidates: [Candidate], best count: Int = .max) -> [RankedCandidate] {
        Placement.rank(
            candidates, runSeconds: runSeconds, resultBytes: resultBytes, isSmall: step?.estimate?.isSmall == true,
            coordinator: coordinator, key: assignment.key.digest, best: count)
    }
}

extension Candidate {
    /// Raises the candidate's load to at least the coordinator's `assigned` vertices, which its offer may not include
    /// yet.
    func counting(_ assigned: Int) -> Candidate {
        var candidate = self
        candidate.running = max(running, min(slots, assigned))
        candidate.queued = max(queued, assigned - slots)
        let unseen = candidate.running + candidate.queued - running - queued
        candidate.waitSeconds = waitSeconds.map {
            $0 + Double(unseen) * StepEstimate.defaultSeconds / Double(max(1, slots))
        }
        return candidate
    }
}
