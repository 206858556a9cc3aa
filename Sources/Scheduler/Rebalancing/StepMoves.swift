package import ClusterModel
internal import Solver

/// A home's side of `RebalancePolicy`: where a step goes that a node gave back from its queue, and when it has to stay.
package struct StepMoves: Sendable {
    /// Times that a step may be given back; then it keeps its place in a queue.
    package static let movesMax = 32
    /// A step that so many nodes have failed stays in its queue: moves must not use up the tries that it has.
    package static let failuresMax = 3

    /// What to place next.
    package private(set) var request: PlacementRequest
    private var shunned: [PeerID]
    private var count = 0

    /// Begins with the first placement of a step; `avoided` nodes get it only when no other takes it.
    package init(_ request: PlacementRequest, avoiding avoided: [PeerID] = []) {
        self.request = request
        shunned = request.assignment.excluded + avoided
    }

    /// The step goes to `node`.
    ///
    /// Returns the nodes that it must not be given back for; nil when it has to stay there.
    package mutating func placed(on node: PeerID) -> [PeerID]? {
        // This home does not see the node that was named, or will not have it.
        if count > 0, let named = request.assignment.node, named != node { shunned.append(named) }
        let stays =
            request.constraints.coordinator != nil || count >= Self.movesMax
            || request.assignment.excluded.count >= Self.failuresMax
        return stays ? nil : shunned
    }

    /// The step came back, as `node` has a free slot: the rest of its segment goes there too.
    ///
    /// False when the step had to stay.
    package mutating func givenBack(for node: PeerID) -> Bool {
        count += 1
        request.assignment.node = node
        return count <= Self.movesMax
    }

    /// Rules a node out for all further placements of the step.
    package mutating func exclude(_ node: PeerID) {
        request.constraints.excludedNodes.append(node)
        shunned.append(node)
    }

    /// The step came back from a `node` that drains, and is placed freely; false when it had to stay.
    package mutating func evicted(from node: PeerID) -> Bool {
        count += 1
        request.assignment.node = nil
        shunned.append(node)
        return count <= Self.movesMax
    }
}
