package import ClusterModel
package import OCI

/// Which nodes keep a layer longest, of those that have it.
///
/// Each layer has an order of all nodes, which everybody computes alike. A node lets its copy go sooner only for the sake of a
/// node before it. So however late or wrong their news of each other is, the first one that has a layer keeps it as if it were
/// the only one.
package enum ReplicaRanking {
    /// Nodes that are asked for one layer; each of them that has it can remove it only later.
    private static let keepersMax = 2

    /// Those of `holders` before `own` in the order of `layer`, the first ones of all.
    ///
    /// A holder has all records that need the layer, as far as is known; each has to be asked. None is named unless
    /// there are `copies` of them: so many nodes keep the layer as if it were the only one.
    package static func keepers(
        of layer: Digest, among holders: Set<PeerID>, before own: PeerID, copies: Int = 1
    ) -> [PeerID] {
        let rank = { (peer: PeerID) in (RendezvousHash.weight(of: peer, for: layer), peer) }
        let before = holders.filter { rank($0) > rank(own) }.sorted { rank($0) > rank($1) }
        return before.count < copies ? [] : Array(before.prefix(keepersMax))
    }
}
