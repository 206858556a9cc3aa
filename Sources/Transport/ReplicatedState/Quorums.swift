package import ClusterModel

/// Decides when a read or a write of the replicated maps has heard from enough *witnesses* (decision 016).
///
/// The witnesses are seven members that every node derives from its member list. A write needs a majority of them, and
/// a read as many as overlap with any majority. That suffices while the reader and the writer agree on the witnesses.
/// Both then wait for the others too, but only for `gracePeriod`: if they disagree, one common witness that responds
/// is enough.
package struct Quorums: Sendable {
    /// Each build calls all of them, and three may be silent.
    package static let witnessCount = 7
    /// Far above a round trip and a write to the disk, and small beside the time of a build.
    package static let gracePeriod = Duration.milliseconds(200)
    private static let oldestCount = 2

    /// Returns the witnesses among the live members, which are in ascending order, each with its boot ID.
    ///
    /// Two are those that started first, and stay however many nodes join. The others have the lowest IDs, which are
    /// hashes, so they are rarely lost together with a zone or with the oldest machines.
    package static func witnesses(among members: [PeerID], bootIDs: [UInt64]) -> [PeerID] {
        var chosen: [Int] = []
        while chosen.count < min(witnessCount, members.count) {
            let rest = members.indices.lazy.filter { [chosen] in !chosen.contains($0) }
            let next = chosen.count < oldestCount ? rest.min { bootIDs[$0] < bootIDs[$1] } : rest.first
            if let next { chosen.append(next) }
        }
        return chosen.map { members[$0] }
    }

    private struct Quorum {
        enum Grace { case ahead, running, over }

        /// The number of further witnesses that must succeed.
        var missing: Int
        /// The witnesses whose calls have not ended.
        var pending: Set<PeerID>
        /// The members whose calls are awaited beyond the grace period.
        var required: Set<PeerID>
        var failed: [PeerID] = []
        var grace = Grace.ahead
    }

    private var undecided: [UInt64: Quorum] = [:]
    /// The witnesses that have let a grace period pass, and get no other until a call to them ends or is answered.
    private var late: Set<PeerID> = []

    /// Starts to wait for `count` of the `witnesses`, and for all that are `required`.
    mutating func begin(
        _ number: UInt64, needing count: Int, of witnesses: [PeerID], required: Set<PeerID> = []
    ) -> [MapReplication.Effect] {
        undecided[number] = Quorum(missing: min(count, witnesses.count), pending: Set(witnesses), required: required)
        return advance(number)
    }

    /// Awaits a witness that has begun to send what a read lacks; it may be the only one that has it.
    mutating func responded(_ number: UInt64, _ peer: PeerID) {
        late.remove(peer)
        undecided[number]?.required.insert(peer)
    }

    mutating func callEnded(_ number: UInt64, _ peer: PeerID, hasSucceeded: Bool) -> [MapReplication.Effect] {
        late.remove(peer)
        undecided[number]?.required.remove(peer)
        if undecided[number]?.pending.remove(peer) != nil {
            if hasSucceeded { undecided[number]?.missing -= 1 } else { undecided[number]?.failed.append(peer) }
        }
        return advance(number)
    }

    mutating func graceElapsed(_ number: UInt64) -> [MapReplication.Effect] {
        guard let quorum = undecided[number] else { return [] }
        late.formUnion(quorum.pending.subtracting(quorum.required))
        undecided[number]?.grace = .over
        return advance(number)
    }

    private mutating func advance(_ number: UInt64) -> [MapReplication.Effect] {
        guard let quorum = undecided[number] else { return [] }
        let isReached = quorum.missing <= 0
        if isReached, quorum.grace != .over, !quorum.pending.isSubset(of: late) {
            undecided[number]?.grace = .running
            return quorum.grace == .ahead ? [.startGrace(number)] : []
        }
        guard quorum.required.isEmpty, isReached || quorum.pending.isEmpty else { return [] }
        undecided[number] = nil
        return [.decide(number, lacking: isReached ? [] : quorum.failed.sorted())]
    }
}
