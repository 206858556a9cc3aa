package import Admission
package import ClusterModel
package import Solver

/// A step's request for a slot, with everything that determines its rank.
package struct SlotRequest: Hashable, Sendable {
    package var group: SlotGroup
    package var scope = CacheScope.root
    /// The account of its scope.
    package var account = Account.root
    /// Whether a peer sent the step.
    ///
    /// It then goes first among equals, which favours finishing work over starting it.
    package var isFromPeer = false
    package var priority: BuildPriority
    /// The step waits while this many steps of its group are running; nil for no limit.
    package var stepsMax: Int?
    /// Whether no other step may run beside it.
    package var isExclusive = false
    /// The coordinator's estimate; nil for operations other than exec.
    package var estimate: StepEstimate?

    package init(
        build: BuildID, isFromPeer: Bool = false, priority: BuildPriority = .normal, stepsMax: Int? = nil,
        isExclusive: Bool = false, estimate: StepEstimate? = nil
    ) {
        group = .build(build)
        self.isFromPeer = isFromPeer
        self.priority = priority
        self.stepsMax = stepsMax
        self.isExclusive = isExclusive
        self.estimate = estimate
    }

    package init(group: SlotGroup, priority: BuildPriority, stepsMax: Int? = nil) {
        self.group = group
        self.priority = priority
        self.stepsMax = stepsMax
    }

    /// The step's estimated peak memory; 0 if unknown.
    package var memoryBytes: Int64 { estimate?.memoryBytes ?? 0 }
}

/// The steps that take their turns together in a `SlotQueue`, and that `SlotRequest.stepsMax` limits.
package enum SlotGroup: Hashable, Sendable {
    case build(BuildID)
    /// The operations of a build that its `max-parallelism` does not limit.
    case unlimitedOperations(of: BuildID)
    /// The steps that hold a scope's slots, or the part of them for untrusted scopes, at their coordinator.
    case scopeAtCoordinator(CacheScope, isUntrusted: Bool)
    /// The same for the whole cluster, at the scope's arbiter.
    case scopeAtArbiter(CacheScope, isUntrusted: Bool)
    /// The steps that hold a stream to the arbiter of one of a team's scopes of one depth.
    case arbiterStreams(team: String, depth: Int, isUntrusted: Bool)

    /// The build, if the group consists of its steps.
    package var build: BuildID? { if case .build(let id) = self { id } else { nil } }
}

/// The reason why a step is waiting for a slot.
package enum SlotWait: Hashable, Sendable {
    /// All slots are taken.
    case slot
    /// The build has reached its limit of parallel steps.
    case limit(steps: Int)
    /// The step's estimated memory does not fit beside the running steps.
    case memory(bytes: Int64)
    /// The step is exclusive, and other steps are still running.
    case emptyNode
    /// An exclusive step is running, or an earlier step is waiting for memory.
    case otherStep
}
