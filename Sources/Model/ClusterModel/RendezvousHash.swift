package import OCI

/// Highest-random-weight choice of nodes for a key (Thaler and Ravishankar 1998).
///
/// Nodes with the same membership view pick the same node. When a member joins or leaves, only its own keys move.
package enum RendezvousHash {
    /// Returns a weight that is the same on all nodes.
    ///
    /// The peer with the largest weight owns `key`.
    package static func weight(of peer: PeerID, for key: Digest) -> UInt64 {
        SplitMix64.mix(key.firstWord ^ SplitMix64.mix(peer.rawValue))
    }

    /// Returns the members by descending weight for `key`, the owner first.
    package static func ranked(_ members: [PeerID], for key: Digest) -> [PeerID] {
        members.map { (weight: weight(of: $0, for: key), id: $0) }
            .sorted { ($0.weight, $0.id) > ($1.weight, $1.id) }.map(\.id)
    }

    /// Returns the first `count` members of `ranked`, in one pass and without duplicates.
    package static func first(_ count: Int, of members: some Sequence<PeerID>, for key: Digest) -> [PeerID] {
        var best: [(weight: UInt64, id: PeerID)] = []
        for member in members {
            let rank = (weight: weight(of: member, for: key), id: member)
            var place = best.count
            while place > 0, best[place - 1] < rank { place -= 1 }
            guard place < count, place == 0 || best[place - 1].id != member else { continue }
            best.insert(rank, at: place)
            if best.count > count { best.removeLast() }
        }
        return best.map(\.id)
    }

    /// Returns the peer with the largest weight for `key`, or nil if there are no peers.
    package static func owner(of key: Digest, among peers: some Sequence<PeerID>) -> PeerID? {
        first(1, of: peers, for: key).first
    }
}
