package import ClusterModel
package import LLB
package import OCI
package import Solver

/// Identifies one placement; later placements have higher numbers.
package struct PlacementID: Hashable, Sendable, Comparable {
    package var number: Int

    package init(number: Int) { self.number = number }

    package static func < (left: PlacementID, right: PlacementID) -> Bool { left.number < right.number }
}

/// A vertex to place, with the inputs of the decision.
package struct PlacementRequest: Hashable, Sendable {
    package var assignment: Assignment
    /// The requirements for its node, including the nodes that the assignment excludes.
    package var constraints: PlacementConstraints
    /// The names of the segment's remaining vertices, for their estimates.
    package var segment: [String]
    /// The build and priority, by which a node may offer a spare slot.
    package var step: SlotRequest?
    /// See `Pb_Op.sharedCacheMounts` and `MountAffinity`.
    package var sharedMounts: Set<String> = []
    /// For each cache mount of the segment, the nodes with the branch that its steps would choose.
    package var mountHolders: [[PeerID]] = []
    /// Whether the segment may wait at a holder of its inputs, because rebalancing can still move it.
    package var prefersHolder = false

    package init(
        assignment: Assignment, constraints: PlacementConstraints = PlacementConstraints(), segment: [String]
    ) {
        self.assignment = assignment
        self.constraints = constraints
        self.constraints.excludedNodes += assignment.excluded
        self.segment = segment
    }
}

/// The node chosen for a segment, with the candidates that were scored.
package struct PlacementDecision: Hashable, Sendable {
    package var node: PeerID
    /// The scored candidates, best first; empty if there was no choice.
    package var candidates: [RankedCandidate] = []
    /// The constraints that were enforced (`PlacementConstraints.resolved`); they travel with the vertex.
    package var constraints = PlacementConstraints()
    /// Whether the step shares a cache mount with another step on the node, and so must not be rebalanced.
    package var isPinned = false
    /// See `StepEstimate.segmentSeconds`.
    package var segmentSeconds: Double?
    /// See `StepEstimate.resultBytes`.
    package var resultBytes: Int64 = 0
}

/// A query for offers: each node reports its load and how many bytes of these layers it lacks.
package struct OfferQuery: Hashable, Sendable {
    package var includesCoordinator: Bool
    /// The peers to query, the most promising first.
    package var peers: [PeerID]
    /// The layers that the executor needs, without duplicates.
    package var layers: [LayerDescriptor]
    /// The number of leading layers that form the segment's primary input.
    package var primary: Int
    /// See `PlacementRequest.step`; nil for a rebalancer's query, which is not offered a spare slot.
    package var step: SlotRequest?
    /// If set, offers include the expected wait for a slot.
    package var estimate: StepEstimate?
    /// The step's estimated memory, for `Candidate.lacksMemory`.
    package var memoryBytes: Int64 = 0
}

/// Chooses nodes for a coordinator's segments.
///
/// Gossiped load narrows the choice. The best few nodes and the holders of the inputs are queried for offers, and the
/// lowest score wins.
///
/// Segments are placed one at a time, because two concurrent placements would both choose the same idle node. Vertices
/// that this coordinator has placed on a node count as its load until they end.
package struct PlacementQueue: Sendable {
    package enum Event: Sendable {
        /// A segment needs a node.
        case requested(PlacementID, PlacementRequest)
        /// The current nodes: the coordinator and its live peers.
        case nodesListed(PlacementID, coordinator: NodeInfo, peers: [NodeInfo])
        /// The offers that arrived before the timeout.
        case offered(PlacementID, [Candidate])
        /// A vertex that was placed on this node has ended or was requeued.
        case ended(on: PeerID)
        /// A download from a registry or a remote cache has finished.
        case downloaded(bytes: Int64, seconds: Double)
    }

    /// The next action of a placement.
    package enum Action: Hashable, Sendable {
        /// Reply with `nodesListed`.
        case listNodes
        case ask(OfferQuery)
        /// The placement is finished.
        ///
        /// The decision is nil if no available node satisfies the constraints.
        case finish(PlacementDecision?)
    }

    package struct Effect: Hashable, Sendable {
        package var placement: PlacementID
        package var action: Action
    }

    private let coordinator: PeerID
    package var profiles = StepProfiles()
    /// The estimates for the segment of the first placement, once the nodes are listed.
    private var segment: (seconds: Double?, resultBytes: Int64) = (nil, 0)
    /// The download rate from registries and remote caches.
    private var downloads = DownloadRate()
    /// The number of unfinished vertices that this coordinator has placed on each node.
    private var outstanding: [PeerID: Int] = [:]
    private var receivers = InputReceivers()
    private var affinity = MountAffinity()
    /// The placements in arrival order; the first is in progress.
    private var pending: [(id: PlacementID, request: PlacementRequest)] = []
    private var newest = PlacementID(number: 0)
    /// The search for the first placement, once the nodes are listed.
    private var search: PlacementSearch?

    package init(coordinator: PeerID) { self.coordinator = coordinator }

    /// Handles an event and returns at most one action per placement.
    package mutating func handle(_ event: Event) -> [Effect] {
        switch event {
        case .requested(let id, let request):
            precondition(id > newest, "placement \(id.number) was requested after \(newest.number)")
            newest = id
            pending.append((id, request))
            return pending.count == 1 ? begin() : []
        case .nodesListed(let id, let coordinator, let peers):
            precondition(
                coordinator.peer == self.coordinator,
                "\(coordinator.peer) was listed as the coordinator instead of \(self.coordinator)")
            return choose(for: id, coordinator, peers)
        case .offered(let id, let candidates):
            _ = turn(of: id)
            guard let action = search?.offered(candidates, outstanding) else {
                preconditionFailure("placement \(id.number) received offers without a query")
            }
            return follow(action, for: id)
        case .ended(let node):
            let count = outstanding[node] ?? 0
            precondition(count > 0, "a vertex ended on \(node), which has \(count)")
            outstanding[node] = count > 1 ? count - 1 : nil
            return []
        case .downloaded(let bytes, let seconds):
            downloads.record(bytes: bytes, seconds: seconds)
            return []
        }
    }

    /// Records that a step has left its node, so that it no longer attracts steps that share its cache mounts.
    package mutating func releaseMounts(of vertex: VertexID) { affinity.remove(vertex) }

    /// Returns the known run times of the graph's steps, and the steps that have no profile in this very scope.
    package func expected(
        of graph: DefinitionGraph, in scope: CacheScope
    ) -> (seconds: [Digest: Double], unknown: [StepName]) {
        var (seconds, unknown) = ([Digest: Double](), [StepName]())
        for vertex in graph.vertices {
            guard case .exec = vertex.operation.op else { continue }
            let name = StepName(vertex.profileName)
            seconds[vertex.digest] = profiles.profile(of: name, in: scope)?.seconds
            if !profiles.contains(name, in: scope) { unknown.append(name) }
        }
        return (seconds, unknown)
    }

    /// Adds this coordinator's estimates of the step's run time and of the download rate to a remote cache hit.
    package func withEstimates(_ offer: RemoteCacheHit, step name: String, in scope: CacheScope) -> RemoteCacheHit {
        var offer = offer
        offer.bytesPerSecond = downloads.bytesPerSecond
        offer.runSeconds = profiles.profile(of: StepName(name), in: scope)?.seconds
        return offer
    }

    private func turn(of id: PlacementID) -> PlacementRequest {
        guard let first = pending.first, first.id == id else {
            preconditionFailure(
                "placement \(id.number) received an event during placement \(pending.first?.id.number ?? 0)")
        }
        return first.request
    }

    /// Starts the first pending placement.
    private func begin() -> [Effect] { pending.first.map { [Effect(placement: $0.id, action: .listNodes)] } ?? [] }

    private mutating func choose(for id: PlacementID, _ coordinator: NodeInfo, _ peers: [NodeInfo]) -> [Effect] {
        var request = turn(of: id)
        request.assignment.node = affinity.node(for: request) ?? request.assignment.node
        precondition(search == nil, "placement \(id.number) received its list of nodes twice")
        let known = request.segment.compactMap { profiles.profile(of: StepName($0), in: request.step?.scope ?? .root) }
        let times = known.compactMap(\.seconds)
        let seconds = times.reduce(0, +) + Double(request.segment.count - times.count) * StepEstimate.defaultSeconds
        let isKnown = !times.isEmpty && times.count == request.segment.count
        segment = (isKnown ? seconds : nil, known.reduce(0) { StepUsage.clamped(bytes: $0 + $1.resultBytes) })
        // A segment starts where all its steps fit, so that its layers need not follow a later one.
        if request.assignment.node == nil {
            let largest = known.map { MemoryNeed($0).preferredBytes }.max() ?? 0
            request.constraints.memoryBytes = max(request.constraints.memoryBytes, largest)
        }
        let near = receivers.nodes(for: request.assignment).filter { outstanding[$0] != nil }
        var choice = PlacementSearch(
            request, coordinator: coordinator, peers: peers, receivers: near, runSeconds: seconds,
            resultBytes: segment.resultBytes)
        let action = choice.begin(outstanding)
        search = choice
        return follow(action, for: id)
    }

    private mutating func follow(_ action: Action, for id: PlacementID) -> [Effect] {
        guard case .finish(var decision) = action else { return [Effect(placement: id, action: action)] }
        search = nil
        let request = pending.removeFirst().request
        if let node = decision?.node {
            decision?.isPinned = affinity.add(request, on: node)
            // Rebalancing may move the step to any node where the step itself fits.
            let memoryBytes = min(decision?.constraints.memoryBytes ?? 0, request.constraints.memoryBytes)
            decision?.constraints.memoryBytes = memoryBytes
            decision?.segmentSeconds = segment.seconds
            decision?.resultBytes = segment.resultBytes
            if decision?.candidates.isEmpty == false { receivers.record(request.assignment, at: node) }
            outstanding[node, default: 0] += 1
        }
        return [Effect(placement: id, action: .finish(decision))] + begin()
    }
}
