package import ClusterModel
package import LLB
package import OCI
package import Solver

/// The number of one search for a node; later ones have higher numbers.
package struct PlacementID: Hashable, Sendable, Comparable {
    package var number: Int

    package init(number: Int) { self.number = number }

    package static func < (left: PlacementID, right: PlacementID) -> Bool { left.number < right.number }
}

/// A vertex that needs a node, with what the choice depends on.
package struct PlacementRequest: Hashable, Sendable {
    package var assignment: Assignment
    /// The requirements for its node, including the nodes that the assignment excludes.
    package var constraints: PlacementConstraints
    /// Names of the segment's vertices from this one on, for the estimate of their run time.
    package var segment: [String]
    /// The build and priority by which nodes may offer it a spare slot.
    package var step: SlotRequest?
    /// Ids of its `shared` cache mounts (`MountAffinity`).
    package var sharedMounts: Set<String> = []

    package init(
        assignment: Assignment, constraints: PlacementConstraints = PlacementConstraints(), segment: [String]
    ) {
        self.assignment = assignment
        self.constraints = constraints
        self.constraints.excludedNodes += assignment.excluded
        self.segment = segment
    }
}

/// Where a segment goes, with everything that was weighed.
package struct PlacementDecision: Hashable, Sendable {
    package var node: PeerID
    /// Best first; empty when there was nothing to choose.
    package var candidates: [RankedCandidate]
    /// The constraints that were enforced (`PlacementConstraints.resolved`); they travel with the vertex.
    package var constraints: PlacementConstraints
    /// Whether the step shares a cache mount with another step there, and must not move to a free slot elsewhere.
    package var isPinned = false

    package init(
        node: PeerID, candidates: [RankedCandidate] = [], constraints: PlacementConstraints = PlacementConstraints()
    ) {
        self.node = node
        self.candidates = candidates
        self.constraints = constraints
    }
}

/// What a few nodes are asked at once: their load, and how much of these layers they lack.
package struct PlacementQuestion: Hashable, Sendable {
    package var includesCoordinator: Bool
    /// Other nodes to ask, the most promising first.
    package var peers: [PeerID]
    /// The layers that have to be on the executor, each once.
    package var layers: [LayerDescriptor]
    /// So many of the layers, from the first on, are the segment's primary input.
    package var primary: Int
    /// As in `PlacementRequest`.
    package var step: SlotRequest?
}

/// Chooses nodes for the segments of a home: gossiped load narrows the choice, the best few and nodes with the inputs
/// are asked, and the least score wins.
///
/// Segments are placed one at a time: two branches that are decided at once would both see the same idle node. What this
/// home gave to a node and has not got back counts as that node's load.
package struct PlacementQueue: Sendable {
    package enum Event: Sendable {
        /// A segment needs a node.
        case requested(PlacementID, PlacementRequest)
        /// The nodes that are there now: this one, and the members that answer.
        case surveyed(PlacementID, coordinator: NodeInfo, peers: [NodeInfo])
        /// The offers that came in time.
        case offered(PlacementID, [Candidate])
        /// A placed vertex came back from its node.
        case ended(on: PeerID)
        /// A step of that name took so many seconds.
        case ran(String, seconds: Double)
        /// So much came from outside the cluster in so many seconds.
        case downloaded(bytes: Int64, seconds: Double)
    }

    /// What a placement needs next.
    package enum Order: Hashable, Sendable {
        /// Say which nodes are there.
        case survey
        case ask(PlacementQuestion)
        /// The placement is over; without a decision when no available node satisfies the constraints.
        case settle(PlacementDecision?)
    }

    package struct Effect: Hashable, Sendable {
        package var placement: PlacementID
        package var order: Order
    }

    private let coordinator: PeerID
    private var estimates = RunTimeEstimates()
    /// Of registries and caches.
    private var downloads = DownloadRate()
    /// Vertices that this home gave to a node and that have not come back.
    private var outstanding: [PeerID: Int] = [:]
    private var receivers = InputReceivers()
    private var affinity = MountAffinity()
    /// Placements in the order in which they came; the first is being decided.
    private var line: [(id: PlacementID, request: PlacementRequest)] = []
    private var newest = PlacementID(number: 0)
    /// The choice for the first in line, once it is known which nodes are there.
    private var search: PlacementSearch?

    package init(coordinator: PeerID) { self.coordinator = coordinator }

    /// Takes what happened and returns what the placements need next, each at most one thing.
    package mutating func handle(_ event: Event) -> [Effect] {
        switch event {
        case .requested(let id, let request):
            precondition(id > newest, "placement \(id.number) was requested after \(newest.number)")
            newest = id
            line.append((id, request))
            return line.count == 1 ? begin() : []
        case .surveyed(let id, let coordinator, let peers):
            precondition(coordinator.peer == self.coordinator, "\(coordinator.peer) answers for the home node \(self.coordinator)")
            return choose(for: id, coordinator, peers)
        case .offered(let id, let candidates):
            _ = turn(of: id)
            guard let order = search?.offered(candidates, outstanding) else {
                preconditionFailure("placement \(id.number) has offers and has asked nobody")
            }
            return follow(order, for: id)
        case .ended(let node):
            let count = outstanding[node] ?? 0
            precondition(count > 0, "a vertex came back from \(node), which has \(count)")
            outstanding[node] = count > 1 ? count - 1 : nil
            return []
        case .ran(let name, let seconds):
            estimates.record(RunTimeEstimates.coarse(name), seconds: seconds)
            return []
        case .downloaded(let bytes, let seconds):
            downloads.record(bytes: bytes, seconds: seconds)
            return []
        }
    }

    /// A placed step has come back from its node, and no longer attracts steps that share its cache mounts.
    package mutating func releaseMounts(of vertex: VertexID) { affinity.remove(vertex) }

    /// The seconds of those steps of the graph that this node knows, and the coarse names of the others.
    package func expected(of graph: DefinitionGraph) -> (seconds: [Digest: Double], unknown: [String]) {
        var (seconds, unknown) = ([Digest: Double](), [String]())
        for vertex in graph.vertices {
            guard case .exec = vertex.operation.op else { continue }
            let name = RunTimeEstimates.coarse(vertex.name)
            if let known = estimates.known(name) { seconds[vertex.digest] = known } else { unknown.append(name) }
        }
        return (seconds, unknown)
    }

    /// The seconds of those coarse names that this node knows.
    package func known(_ names: [String]) -> [String: Double] {
        names.reduce(into: [:]) { $0[$1] = estimates.known($1) }
    }

    /// The offer with what this home has learned: how long the step of that name runs, and how fast downloads are.
    package func priced(_ offer: RemoteCacheHit, step name: String) -> RemoteCacheHit {
        var offer = offer
        offer.bytesPerSecond = downloads.bytesPerSecond
        offer.runSeconds = estimates.known(RunTimeEstimates.coarse(name))
        return offer
    }

    /// The time that steps of this name took before; nil when none has run.
    package func knownSeconds(of name: String) -> Double? { estimates.known(RunTimeEstimates.coarse(name)) }

    private func turn(of id: PlacementID) -> PlacementRequest {
        guard let first = line.first, first.id == id else {
            preconditionFailure("placement \(id.number) spoke in the turn of \(line.first?.id.number ?? 0)")
        }
        return first.request
    }

    /// Begins with the first in line.
    private func begin() -> [Effect] { line.first.map { [Effect(placement: $0.id, order: .survey)] } ?? [] }

    private mutating func choose(for id: PlacementID, _ coordinator: NodeInfo, _ peers: [NodeInfo]) -> [Effect] {
        var request = turn(of: id)
        request.assignment.node = affinity.node(for: request) ?? request.assignment.node
        precondition(search == nil, "placement \(id.number) was told twice which nodes are there")
        let seconds = request.segment.reduce(0) { $0 + estimates.expected(RunTimeEstimates.coarse($1)) }
        let near = receivers.nodes(for: request.assignment).filter { outstanding[$0] != nil }
        var choice = PlacementSearch(request, coordinator: coordinator, peers: peers, receivers: near, runSeconds: seconds)
        let order = choice.begin(outstanding)
        search = choice
        return follow(order, for: id)
    }

    private mutating func follow(_ order: Order, for id: PlacementID) -> [Effect] {
        guard case .settle(let decision) = order else { return [Effect(placement: id, order: order)] }
        return [settle(decision)] + begin()
    }

    private mutating func settle(_ decision: PlacementDecision?) -> Effect {
        search = nil
        var decision = decision
        if let node = decision?.node { decision?.isPinned = affinity.add(line[0].request, on: node) }
        if let decision, !decision.candidates.isEmpty { receivers.note(line[0].request.assignment, at: decision.node) }
        if let decision { outstanding[decision.node, default: 0] += 1 }
        return Effect(placement: line.removeFirst().id, order: .settle(decision))
    }
}
