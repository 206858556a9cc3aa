package import OCI

/// Highest-random-weight choice of nodes for a key (Thaler and Ravishankar 1998).
///
/// Nodes with the same membership view pick the same node. When a member joins or leaves, only its own keys move.
package enum RendezvousHash {
    /// Returns a weight that is the same on all nodes.
    ///
    /// The peer with the largest weight owns `key`.
    package static func weight(of peer: PeerID, for key: Digest) -> UInt64 {
        var folded: UInt64 = 0
        for byte in key.bytes.prefix(8) { folded = folded << 8 | UInt64(byte) }
        return SplitMix64.mix(folded ^ SplitMix64.mix(peer.rawValue))
    }

    /// Returns the members by descending weight for `key`, the owner first.
    package static func ranked(_ members: [PeerID], for key: Digest) -> [PeerID] {
        members.map { (weight: weight(of: $0, for: key), id: $0) }
            .sorted { ($0.weight, $0.id) > ($1.weight, $1.id) }.map(\.id)
    }

    /// Returns the first `count` members of `ranked`, without sorting them all.
    package static func first(_ count: Int, of members: Set<PeerID>, for key: Digest) -> [PeerID] {
        var (rest, first) = (members, [PeerID]())
        while first.count < count, let next = owner(of: key, among: rest) {
            first.append(next)
            rest.remove(next)
        }
        return first
    }

    /// Returns the peer with the largest weight for `key`, or nil if there are no peers.
    package static func owner(of key: Digest, among peers: some Sequence<PeerID>) -> PeerID? {
        peers.max { (weight(of: $0, for: key), $0) < (weight(of: $1, for: key), $1) }
    }
}
