package import ClusterModel
package import OCI

/// Assigns each layer of an export to one node that has it and uploads it.
package enum UploadAssignment {
    /// A layer to upload.
    package struct Layer: Hashable, Sendable {
        package var id: Digest
        package var bytes: Int64
        /// The live nodes that have the layer.
        package var holders: [PeerID]

        package init(id: Digest, bytes: Int64, holders: [PeerID]) {
            self.id = id
            self.bytes = bytes
            self.holders = holders
        }
    }

    /// Returns the layers that each node uploads, in their original order.
    ///
    /// The coordinator uploads the layers that it has, and those without a holder, which it must fetch first. Each
    /// other layer goes to the holder with the fewest bytes assigned so far.
    package static func assign(of layers: [Layer], coordinator: PeerID) -> [PeerID: [Digest]] {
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
