package import ClusterModel

/// The nodes that have been members, most recent first.
///
/// Gossip forgets a member after a day, and one that has left in order at a restart. But a member that is down during a
/// rotation must still be able to return with the retired key.
package struct MemberHistory: Sendable, Equatable {
    /// Eight times the largest cluster, for nodes that have a new identity at each start.
    package static let capacity: Int = 4_096

    package private(set) var ids: [PeerID]

    package init(_ ids: [PeerID] = []) { self.ids = Array(ids.prefix(Self.capacity)) }

    /// Adds the nodes that are known now, most important first, and returns whether one of them is new.
    package mutating func record(_ current: [PeerID]) -> Bool {
        let kept = Array(current.prefix(Self.capacity))
        let known = Set(kept)
        guard !known.isSubset(of: ids) else { return false }
        self = MemberHistory(kept + ids.filter { !known.contains($0) })
        return true
    }
}
