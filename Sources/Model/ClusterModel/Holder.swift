/// A place that has the layers of a result, or a snapshot of a cache mount.
package enum Holder: Hashable, Sendable, Comparable {
    case node(PeerID)
    /// The cache bucket, which is no member of the cluster.
    case bucket

    /// The name by which `explain`, `du` and `prune` refer to the bucket.
    package static let bucketName = "bucket"

    /// Nil for the bucket.
    package var node: PeerID? { if case .node(let node) = self { node } else { nil } }

    /// Returns the name for users, given the names of nodes.
    package func name(_ nodeName: (PeerID) -> String) -> String { node.map(nodeName) ?? Self.bucketName }
}

extension Sequence<Holder> {
    /// The holders without the bucket, in their order.
    package var nodes: [PeerID] { compactMap(\.node) }
}
