internal import CacheMap
internal import ClusterModel
internal import Scheduler
internal import Solver

/// A vertex that a home gave to a node.
final class SimulatedExecution {
    enum Outcome {
        case executed(FoundRecord)
        /// Somebody else had run it.
        case merged(FoundRecord)
        case refused(VertexFailure)
        case inputLost(Int)
        case requeued(for: PeerID)

        var record: FoundRecord? {
            switch self {
            case .executed(let record), .merged(let record): record
            case .refused, .inputLost, .requeued: nil
            }
        }
    }

    let assignment: Assignment
    let cost: BuildWorkload.Cost
    let build: BuildID
    let coordinator: PeerID
    /// Nodes that it must not be given back for; nil when it has to stay.
    let excludedNodes: [PeerID]?
    var estimate: DurationEstimate?
    var state = ExecutionState()
    /// Tells the home; nil once that was done, or the home wants it no more.
    var answer: ((Outcome) -> Void)?
    /// The claim that it waits with.
    var claim: SimulatedClaim?
    /// The run that it waits for, here or at another node, and its number in that run's audience.
    var seat: (run: SimulatedRun, number: Int)?

    init(_ assignment: Assignment, cost: BuildWorkload.Cost, build: BuildID, coordinator: PeerID, excludedNodes: [PeerID]?) {
        self.assignment = assignment
        self.cost = cost
        self.build = build
        self.coordinator = coordinator
        self.excludedNodes = excludedNodes
    }
}

/// A step on a node, for all who wait for it.
final class SimulatedRun {
    enum Phase: Equatable {
        case fetching
        case queued(since: MonotonicInstant)
        case running
        case over
    }

    let number: Int
    unowned let node: SimulatedNode
    /// The execution that began it.
    let first: SimulatedExecution
    let key: CacheKey
    let since: MonotonicInstant
    /// Executions on this node that came later and were granted the key too.
    var joiners: [SimulatedExecution] = []
    var subscribers = StepSubscribers()
    /// Nil for a run that nobody can join.
    var claims: [SimulatedClaim]?
    /// All nodes that were asked for its key.
    var arbiters: [PeerID] = []
    /// The first choice among the nodes that its node sees; nil when that has to be found anew.
    var arbiter: PeerID?
    var phase = Phase.fetching
    /// Steps that got a slot while it waited: of builds that their homes take for small, and of others.
    var passers = (small: 0, others: 0)
    /// The layer that it made.
    var made: Int?

    init(number: Int, on node: SimulatedNode, for first: SimulatedExecution) {
        self.number = number
        self.node = node
        self.first = first
        key = first.assignment.key
        since = node.world.now
    }

    var isOfSmallBuild: Bool { first.cost.isOfSmallBuild }
}
