package import ClusterModel
package import OCI

/// Which node sends which layer out of the cluster: each layer once, from a node that has it.
package enum HolderShares {
    /// A layer that has to go out, and who has it.
    package struct Layer: Hashable, Sendable {
        package var id: Digest
        package var bytes: Int64
        /// Nodes that answer and have the layer.
        package var holders: [PeerID]

        package init(id: Digest, bytes: Int64, holders: [PeerID]) {
            self.id = id
            self.bytes = bytes
            self.holders = holders
        }
    }

    /// The layers of each node, in the order in which they were given.
    ///
    /// What the home node has it sends itself, and what nobody has it has to get. The rest goes to the holder that has
    /// the least to send so far.
    package static func shares(of layers: [Layer], coordinator: PeerID) -> [PeerID: [Digest]] {
        var shares: [PeerID: [Digest]] = [:]
        var bytes: [PeerID: Int64] = [:]
        for layer in layers {
            let holder =
                layer.holders.contains(coordinator)
                ? coordinator : layer.holders.min { (bytes[$0] ?? 0, $0) < (bytes[$1] ?? 0, $1) } ?? coordinator
            shares[holder, default: []].append(layer.id)
            bytes[holder, default: 0] &+= max(0, layer.bytes)
        }
        return shares
    }
}
