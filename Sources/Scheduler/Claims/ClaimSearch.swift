package import CacheMap
package import ClusterModel

/// A claimant's way to the right to execute a key: which arbiter it asks, and when the step runs without a claim.
///
/// The arbiter of a key is found by rendezvous hashing over the live members. One that does not answer is as good as gone,
/// before the cluster has said so: every claimant goes on to the same next one.
package struct ClaimSearch: Sendable {
    /// Arbiters that may fail in a row before the step runs without a claim: running twice beats not running.
    package static let attemptsMax = 3

    package enum Event: Sendable {
        /// A node wants the key; `members` are the others that answer.
        case begun(members: [PeerID])
        /// The arbiter that was asked ended the claim with neither the right to the key nor an outcome.
        case unanswered(members: [PeerID])
    }

    package enum Effect: Hashable, Sendable {
        /// Claim the key there; this node may be its own arbiter.
        case ask(PeerID)
        case runUnclaimed
    }

    private let key: CacheKey
    private let claimant: PeerID
    private var asked: [PeerID] = []

    package init(key: CacheKey, claimant: PeerID) {
        self.key = key
        self.claimant = claimant
    }

    /// Takes what became of the claim so far and returns what to do next.
    package mutating func handle(_ event: Event) -> Effect {
        let members: [PeerID]
        switch event {
        case .begun(let others):
            precondition(asked.isEmpty, "the claim of \(key) began again after \(asked.count) arbiters")
            members = others
        case .unanswered(let others):
            precondition(!asked.isEmpty, "no arbiter was asked for \(key), so none can fail to answer")
            members = others
        }
        guard asked.count < Self.attemptsMax else { return .runUnclaimed }
        // This node answers itself, also after it has turned a claim away.
        let rank = { [key] (peer: PeerID) in (RendezvousHash.weight(of: peer, for: key.digest), peer) }
        // As `RendezvousHash.owner`, with one weight for each of hundreds of members.
        var first = rank(claimant)
        for member in members {
            let next = rank(member)
            if next > first, !asked.contains(member) { first = next }
        }
        let arbiter = first.1
        asked.append(arbiter)
        return .ask(arbiter)
    }
}
