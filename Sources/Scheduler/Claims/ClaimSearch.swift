package import CacheMap
package import ClusterModel

/// Chooses the arbiters at which a node claims a key, and decides when the step runs without a claim.
///
/// A key's arbiter is found by rendezvous hashing over the live members. An arbiter that does not answer is skipped
/// before gossip declares it dead, and all claimants fail over to the same next one.
package struct ClaimSearch: Sendable {
    /// The number of arbiters that may fail before the step runs without a claim.
    ///
    /// Running twice is better than not running.
    package static let attemptsMax = 3

    private let key: CacheKey
    private let claimant: PeerID
    private var queried: [PeerID] = []

    package init(key: CacheKey, claimant: PeerID) {
        self.key = key
        self.claimant = claimant
    }

    /// Returns the key's arbiter and its successor, which both learn who runs the key and with which result.
    ///
    /// So a claimant can skip one that is silent. `members` are the claimant's live peers.
    package func arbiters(among members: [PeerID]) -> [PeerID] {
        RendezvousHash.first(2, of: members + [claimant], for: key.digest)
    }

    /// Returns the next arbiter to ask, which may be the claimant itself; nil if the step runs without a claim.
    ///
    /// `members` are the claimant's live peers. Call it again if the arbiter ends the claim without a grant or an
    /// outcome.
    package mutating func nextArbiter(among members: [PeerID]) -> PeerID? {
        guard queried.count < Self.attemptsMax else { return nil }
        // The claimant always remains a candidate, even after it has refused its own claim.
        let rank = { [key] (peer: PeerID) in (RendezvousHash.weight(of: peer, for: key.digest), peer) }
        // Like `RendezvousHash.owner`; each weight is computed once, because there may be hundreds of members.
        var first = rank(claimant)
        for member in members {
            let next = rank(member)
            if next > first, !queried.contains(member) { first = next }
        }
        let arbiter = first.1
        queried.append(arbiter)
        return arbiter
    }
}
