package import ClusterModel
package import OCI

/// Where copies of clients' directories are, so that a build whose home has died goes on without sending its files again.
///
/// All nodes weigh the members for a directory alike. The home gives the copy to the first other one. Who leads the build
/// next asks the first ones: the dead node may still count among them, and so may one that has come since.
package enum ContextPlaces {
    /// Nodes that are asked for a copy.
    package static let askedMax = 3

    /// The node that gets the copy of `home`; nil when there is no other.
    package static func keeper(of directory: Digest, coordinator: PeerID, among members: [PeerID]) -> PeerID? {
        RendezvousHash.ranked(members.filter { $0 != coordinator }, for: directory).first
    }

    /// The nodes that may have a copy, the likeliest first; the asking one may be among them.
    package static func candidates(for directory: Digest, among members: [PeerID]) -> [PeerID] {
        Array(RendezvousHash.ranked(members, for: directory).prefix(askedMax))
    }
}
