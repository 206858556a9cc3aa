internal import ClusterModel
package import Gossip

/// The nodes whose transfers stall, as far as this node has found out itself.
package struct StalledPeers: Sendable {
    /// Peers with which transfers stall.
    var peers: Set<PeerID> = []
    /// Whether the fault is on this node's side: transfers stall with every peer that it has tried.
    package internal(set) var isLocal = false

    /// Whether the member is to blame for stalled transfers, by its own report or by this node's observation.
    package func blames(_ member: Member) -> Bool {
        member.load.flags.contains(.transfersStall) || !isLocal && peers.contains(member.id)
    }

    /// Whether this node exchanges work and data with the member.
    func allows(_ member: Member) -> Bool { !isLocal && !blames(member) }
}
