internal import ClusterModel
internal import OCI
internal import Solver

/// Remembers the nodes on which a coordinator recently started segments, by the segment's primary input.
///
/// Such a node has the input or is fetching it, long before any result lists the node as a holder.
struct InputReceivers: Sendable {
    /// The number of remembered placements: enough for the branches of a few builds.
    private static let placementsMax = 16
    /// The maximum number of nodes returned for one input.
    private static let nodesPerInputMax = 3

    private var placements: [(input: Digest, node: PeerID)] = []

    /// Records that the vertex was placed on `node`.
    mutating func record(_ assignment: Assignment, at node: PeerID) {
        guard let input = assignment.inputs.first?.chain.layers.last?.id else { return }
        placements.removeAll { $0.node == node && $0.input == input }
        placements.append((input, node))
        if placements.count > Self.placementsMax { placements.removeFirst() }
    }

    /// Returns the most recent nodes that received a step with the same primary input.
    func nodes(for assignment: Assignment) -> [PeerID] {
        let input = assignment.inputs.first?.chain.layers.last?.id
        return placements.filter { $0.input == input }.suffix(Self.nodesPerInputMax).map(\.node)
    }
}
