internal import ClusterModel

/// The current witnesses of a node, and the former sets in which reads and writes still need a quorum.
struct WitnessHistory: Sendable {
    /// Longer than gossip takes to announce a change to all running members.
    static let ageMin = Duration.seconds(10)
    /// Longer than gossip takes to declare dead a frozen witness that keeps a handover from ending.
    private static let ageMax = Duration.seconds(60)
    /// Bounds a reply; the witnesses of a node rarely change more than once a second.
    static let setsMax = 64

    /// In ascending order, like all sets.
    private(set) var current: [PeerID]
    /// Oldest first.
    private var former: [(set: [PeerID], until: MonotonicInstant)] = []

    /// A node that starts is alone.
    init(selfID: PeerID) { current = [selfID] }

    var sets: [[PeerID]] { former.map(\.set) + [current] }

    /// Records the result of `Quorums.witnesses`, and returns the previous set if it differs.
    mutating func update(_ witnesses: [PeerID], at now: MonotonicInstant) -> [PeerID]? {
        let (previous, next) = (current, witnesses.sorted())
        guard previous != next else { return nil }
        // A node that was alone has missed the former sets, but the oldest members know them.
        let ended = previous.count > 1 ? previous : witnesses.prefix(Quorums.oldestCount).sorted()
        former.removeAll { $0.set == ended || $0.set == next }
        former = former.suffix(Self.setsMax - 2) + [(ended, now)]
        current = next
        return previous
    }

    /// Forgets the sets that all members have left, unless this node has yet to compare its maps with a witness.
    mutating func expire(at now: MonotonicInstant, awaitsComparison: (PeerID) -> Bool) {
        guard let oldest = former.first, now - oldest.until >= Self.ageMin else { return }
        let age = sets.joined().contains(where: awaitsComparison) ? Self.ageMax : Self.ageMin
        former.removeAll { now - $0.until >= age }
    }
}
