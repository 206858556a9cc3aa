internal import ClusterModel
internal import OCI

/// Places the replicas of build contexts, so that a build that fails over need not upload its files again.
///
/// The coordinator replicates a context to the first other node in rendezvous order. The next coordinator queries the
/// first few nodes, because the order may still include the dead node, or include a node that joined since.
enum ContextReplicaPlacement {
    /// The number of nodes that are queried for a replica.
    static let queriedMax = 3

    /// Returns the node that receives the coordinator's replica; nil if there is no other node.
    static func owner(of directory: Digest, coordinator: PeerID, among members: [PeerID]) -> PeerID? {
        RendezvousHash.ranked(members.filter { $0 != coordinator }, for: directory).first
    }

    /// Returns the nodes that may have a replica, most likely first.
    ///
    /// They may include the caller.
    static func candidates(for directory: Digest, among members: [PeerID]) -> [PeerID] {
        Array(RendezvousHash.ranked(members, for: directory).prefix(queriedMax))
    }
}
