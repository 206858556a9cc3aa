package import ClusterModel
internal import Solver

/// The coordinator's side of `RebalancePolicy`: decides where a requeued step goes, and when a step is pinned to its
/// queue.
package struct RequeueState: Sendable {
    /// The number of times that a step may be requeued before it is pinned.
    package static let movesMax = 32
    /// A step that has failed on this many nodes is pinned, so that moves do not use up its remaining attempts.
    package static let failuresMax = 3

    /// The request for the next placement.
    package private(set) var request: PlacementRequest
    private var excludedNodes: [PeerID]
    private var count = 0
    /// Whether the step was sent to the node of its cache mounts, which happens only once.
    package private(set) var isWithMounts = false

    /// Starts with a step's first placement.
    ///
    /// The `antiAffinity` nodes get the step only if no other node takes it.
    package init(_ request: PlacementRequest, avoiding antiAffinity: [PeerID] = []) {
        self.request = request
        excludedNodes = request.assignment.excluded + antiAffinity
    }

    /// Records a placement on `node`.
    ///
    /// Returns the nodes to which the step must not be rebalanced; nil if it is pinned.
    package mutating func placed(on node: PeerID) -> [PeerID]? {
        // The suggested node was not chosen: this coordinator does not see it, or has ruled it out.
        if count > 0, let named = request.assignment.node, named != node { excludedNodes.append(named) }
        let stays =
            request.constraints.coordinator != nil || isWithMounts || count >= Self.movesMax
            || request.assignment.excluded.count >= Self.failuresMax
        return stays ? nil : excludedNodes
    }

    /// Records that the step was requeued because `node` has a free slot.
    ///
    /// The rest of its segment follows it.
    ///
    /// Returns false if the step has moved too often.
    package mutating func requeued(for node: PeerID) -> Bool {
        count += 1
        request.assignment.node = node
        return count <= Self.movesMax
    }

    /// Records that only `node` has the writes to cache mounts that the step needs; it is pinned to its next queue.
    package mutating func followMounts(to node: PeerID) {
        isWithMounts = true
        request.assignment.node = node
        request.sharedMounts = []
    }

    /// Rules a node out for all further placements of the step.
    package mutating func exclude(_ node: PeerID) {
        request.constraints.excludedNodes.append(node)
        excludedNodes.append(node)
    }

    /// Records that a draining `node` evicted the step, which may then go to any other node.
    ///
    /// Returns false if it has moved too often.
    package mutating func evicted(from node: PeerID) -> Bool {
        count += 1
        request.assignment.node = nil
        excludedNodes.append(node)
        return count <= Self.movesMax
    }
}
