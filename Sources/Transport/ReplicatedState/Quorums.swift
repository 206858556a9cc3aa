package import ClusterModel

/// Decides when a read or a write of the replicated maps has heard from enough *witnesses* (decision 016).
///
/// The witnesses are seven members that every node derives from its member list. A write needs a majority of them, and
/// a read as many as overlap with any majority. Member lists differ and change, so both need that in each recent set of
/// witnesses that this node or a responding witness knows. A dead witness counts as one that has not responded; where
/// too many are dead, all the others of that set must respond. The rest are awaited only for `gracePeriod`.
package struct Quorums: Sendable {
    /// Each build calls all of them, and three may be silent.
    package static let witnessCount = 7
    /// Far above a round trip and a write to the disk, and small beside the time of a build.
    package static let gracePeriod = Duration.milliseconds(200)
    static let oldestCount = 2

    /// Returns the witnesses among the live members, which are in ascending order, each with its boot ID.
    ///
    /// The first two started first, and stay however many nodes join. The others have the lowest IDs, which are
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

    enum Operation {
        case read(maps: [String], needsAll: Bool)
        /// Former sets with fewer witnesses are ignored: the cluster has grown, and one frozen node could block them.
        case write(witnessCount: Int)
    }

    private struct Quorum {
        enum Grace { case ahead, running, over }

        let operation: Operation
        var succeeded: Set<PeerID>
        /// The members whose calls are awaited beyond the grace period.
        var required: Set<PeerID>
        var sets: Set<[PeerID]> = []
        /// The witnesses that were called, and those of them whose calls have not ended.
        var asked: Set<PeerID> = [], pending: Set<PeerID> = []
        var grace = Grace.ahead

        /// The called witnesses that have not succeeded, of the sets without a quorum.
        var lacking: Set<PeerID> {
            let incomplete = sets.filter { set in
                if case .read(_, needsAll: true) = operation { return true }
                let needed = if case .read = operation { (set.count + 1) / 2 } else { set.count / 2 + 1 }
                return set.count(where: succeeded.contains) < needed
            }
            return asked.intersection(incomplete.joined()).subtracting(succeeded)
        }
    }

    private var undecided: [UInt64: Quorum] = [:]
    /// The witnesses that have let a grace period pass, and get no other until a call to them ends or is answered.
    private var late: Set<PeerID> = []

    /// Starts to wait for all that are `required`, and for the sets of `add`; this node may have `succeeded` already.
    mutating func begin(_ number: UInt64, _ operation: Operation, succeeded: Set<PeerID>, required: Set<PeerID> = []) {
        undecided[number] = Quorum(operation: operation, succeeded: succeeded, required: required)
    }

    /// Returns the reads and writes that wait for a witness, and do not know all its `sets`.
    func unaware(of sets: [[PeerID]], from peer: PeerID) -> [(number: UInt64, operation: Operation)] {
        undecided.filter { $1.pending.contains(peer) && !$1.sets.isSuperset(of: sets) }
            .map { ($0, $1.operation) }.sorted { $0.0 < $1.0 }
    }

    /// Demands a quorum in further sets of witnesses, and returns the peers that must now be called.
    mutating func add(_ sets: [[PeerID]], to number: UInt64, isLivePeer: (PeerID) -> Bool) -> [PeerID] {
        guard var quorum = undecided[number] else { return [] }
        var sets = sets
        if case .write(let count) = quorum.operation { sets.removeAll { $0.count < count } }
        let new = Set(sets.joined()).subtracting(quorum.asked).subtracting(quorum.succeeded).filter(isLivePeer)
        quorum.sets.formUnion(sets)
        quorum.asked.formUnion(new)
        quorum.pending.formUnion(new)
        undecided[number] = quorum
        return new.sorted()
    }

    /// Awaits a witness that has begun to send what a read lacks; it may be the only one that has it.
    mutating func responded(_ number: UInt64, _ peer: PeerID) {
        late.remove(peer)
        undecided[number]?.required.insert(peer)
    }

    mutating func callEnded(_ number: UInt64, _ peer: PeerID, hasSucceeded: Bool) -> [MapReplication.Effect] {
        late.remove(peer)
        undecided[number]?.required.remove(peer)
        undecided[number]?.pending.remove(peer)
        if hasSucceeded { undecided[number]?.succeeded.insert(peer) }
        return advance(number)
    }

    mutating func graceElapsed(_ number: UInt64) -> [MapReplication.Effect] {
        guard let quorum = undecided[number] else { return [] }
        late.formUnion(quorum.pending.subtracting(quorum.required))
        undecided[number]?.grace = .over
        return advance(number)
    }

    mutating func advance(_ number: UInt64) -> [MapReplication.Effect] {
        guard let quorum = undecided[number] else { return [] }
        let lacking = quorum.lacking
        let isReached = lacking.isEmpty
        if isReached, quorum.grace != .over, !quorum.pending.isSubset(of: late) {
            undecided[number]?.grace = .running
            return quorum.grace == .ahead ? [.startGrace(number)] : []
        }
        guard quorum.required.isEmpty, isReached || quorum.pending.isEmpty else { return [] }
        undecided[number] = nil
        return [.decide(number, lacking: lacking.sorted())]
    }
}
