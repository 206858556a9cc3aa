internal import ClusterModel
internal import OCI
internal import Solver

/// The nodes to which a home has lately sent the first step of a segment, by the step's primary input.
///
/// Such a node has the input, or fetches it now, long before any result shows that it is a holder.
struct InputReceivers: Sendable {
    /// Placements that are remembered: the branches of a few builds.
    private static let placementsMax = 16
    /// Nodes that are named for one input.
    private static let namedMax = 3

    private var placements: [(input: Digest, node: PeerID)] = []

    /// The vertex goes to `node`.
    mutating func note(_ assignment: Assignment, at node: PeerID) {
        guard let input = assignment.inputs.first?.chain.layers.last?.id else { return }
        placements.removeAll { $0.node == node && $0.input == input }
        placements.append((input, node))
        if placements.count > Self.placementsMax { placements.removeFirst() }
    }

    /// The latest nodes that got a step with the same primary input.
    func nodes(for assignment: Assignment) -> [PeerID] {
        let input = assignment.inputs.first?.chain.layers.last?.id
        return placements.filter { $0.input == input }.suffix(Self.namedMax).map(\.node)
    }
}
