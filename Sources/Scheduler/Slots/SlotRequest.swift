package import ClusterModel
package import Solver

/// A step that wants a slot, with everything that its place in line depends on.
package struct SlotRequest: Hashable, Sendable {
    package var build: BuildID
    /// Whether a peer sent the step, which then goes first among equals: finishing beats starting.
    package var isFromPeer: Bool
    package var priority: BuildPriority
    /// The step waits while this many steps of its build run; nil for no limit.
    package var stepsMax: Int?
    /// The step's coarse name (`RunTimeEstimates.coarse`), by which its memory is learned.
    package var name: String
    /// The step's own limit of memory, which it cannot exceed; nil for none.
    package var memoryBytesMax: Int64?
    /// Whether no other step may run beside it.
    package var isAlone: Bool
    /// Nil when its home has not said, as older ones do not.
    package var outlook: DurationEstimate?

    package init(
        build: BuildID, isFromPeer: Bool = false, priority: BuildPriority = .normal, stepsMax: Int? = nil,
        name: String = "", memoryBytesMax: Int64? = nil, isAlone: Bool = false, outlook: DurationEstimate? = nil
    ) {
        self.build = build
        self.isFromPeer = isFromPeer
        self.priority = priority
        self.stepsMax = stepsMax
        self.name = name
        self.memoryBytesMax = memoryBytesMax
        self.isAlone = isAlone
        self.outlook = outlook
    }
}

/// The reason for which a step has no slot yet.
package enum SlotWait: Hashable, Sendable {
    /// All slots are taken.
    case slot
    /// Its build runs as many steps as it may.
    case limit(steps: Int)
    /// It is expected to need `bytes`, and they are not there beside the running steps.
    case memory(bytes: Int64)
    /// It has to run alone, and other steps still run.
    case emptyNode
    /// Another step runs alone, or is first in line and waits for memory.
    case otherStep
}
