/// One start of a step's process, as `peerbuild explain` lists it.
package struct StepStart: Hashable, Sendable {
    /// The reason for a start; the raw values are part of the API and of a metric.
    package enum Cause: String, Sendable, CaseIterable {
        case first
        /// The node of the previous start has crashed, or became unreachable.
        case nodeLost = "node-lost"
        /// A drain has evicted the step.
        case drain
        /// The step failed for a reason that is, or may be, its node's fault.
        case nodeFault = "node-fault"
        case diskFull = "disk-full"
        case corruptData = "corrupt-data"
        case outOfMemory = "out-of-memory"
        /// The step's result or its writes to a cache mount were lost, or an input was replaced.
        case rebuild
    }

    package var node: PeerID
    package var nodeName: String
    /// Nil in the report of a node that has not started the step before; the coordinator then knows the cause.
    package var cause: Cause?
    /// For each cache mount, the branch that the step got and the reason.
    package var branches: [String]

    package init(node: PeerID, nodeName: String, cause: Cause? = nil, branches: [String] = []) {
        self.node = node
        self.nodeName = nodeName
        self.cause = cause
        self.branches = branches
    }
}
