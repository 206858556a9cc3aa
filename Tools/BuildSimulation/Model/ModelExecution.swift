internal import CacheMap
internal import ClusterModel
internal import Scheduler
internal import Solver

/// A vertex that a coordinator has sent to a node.
final class ModelExecution {
    enum Outcome {
        case executed(FoundRecord)
        /// Another requester's run produced the result.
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
    /// The nodes to which it must not be rebalanced; nil if it is pinned.
    let excludedNodes: [PeerID]?
    var estimate: DurationEstimate?
    var state = ExecutionState()
    /// Replies to the coordinator; nil after the reply or a cancellation.
    var answer: ((Outcome) -> Void)?
    /// The pending claim.
    var claim: ModelClaim?
    /// The run that it waits for, on any node, and its number among that run's subscribers.
    var subscription: (run: ModelRun, number: Int)?

    init(
        _ assignment: Assignment, cost: BuildWorkload.Cost, build: BuildID, coordinator: PeerID,
        excludedNodes: [PeerID]?
    ) {
        self.assignment = assignment
        self.cost = cost
        self.build = build
        self.coordinator = coordinator
        self.excludedNodes = excludedNodes
    }
}

/// A run with its claims and subscribers.
final class ModelRun: SimulatedRun {
    let number: Int
    /// The execution that started it.
    let first: ModelExecution
    /// Later executions on this node that were granted the key too.
    var joiners: [ModelExecution] = []
    var subscribers = StepSubscribers()
    /// Nil for a run that nobody can join.
    var claims: [ModelClaim]?
    /// The key's arbiter in the node's current view; nil if it has to be computed again.
    var arbiter: PeerID?

    init(number: Int, on node: SimulatedNode, for first: ModelExecution) {
        self.number = number
        self.first = first
        let assignment = first.assignment
        super.init(
            on: node, key: assignment.key, inputs: assignment.inputs, cost: first.cost, build: first.build,
            coordinator: first.coordinator)
        (estimate, ignoresCache) = (first.estimate, assignment.ignoresCache)
        if assignment.excluded.count < RequeueState.failuresMax {
            excludedNodes = first.excludedNodes ?? assignment.excluded
        }
    }
}
