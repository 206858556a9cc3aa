package import ClusterModel

/// The table of all members, including this node.
///
/// It keeps the sorted lists and the state hash consistent.
struct MemberTable: Sendable {
    struct Entry: Sendable {
        var member: Member
        /// The time of the member's last datagram.
        var lastContact: MonotonicInstant?
        /// The index of the address that answered last.
        var addressIndex: UInt8 = 0
        /// The number of consecutive probes that were answered only over TCP.
        var streamOnly: UInt8 = 0
        /// Its recent returns from the dead, for flap damping.
        var returns = FlapCounter()
        /// The time at which it died or left; nil while it is up.
        var downSince: MonotonicInstant?
        /// The address that answered last, or else the advertised one.
        var address: PeerAddress { member.metadata.address(at: Int(addressIndex)) }
        /// Its recent user records, so that each is delivered and forwarded once.
        var userWindow = ReplayWindow(width: MemberTable.userWindowWidth)
        /// The version of this node's cache summary that was last sent to the member.
        var cacheSummarySent: UInt32 = 0
    }

    /// The maximum number of members, which bounds memory to about 16 MB.
    ///
    /// A further member evicts the oldest tombstone, or is ignored if there is none.
    static let membersMax = StateLimit.members.capacity
    static let userWindowWidth: UInt64 = 256

    /// The entries in chunks, so that simulated nodes that start from one table share the unchanged chunks.
    private var chunks: [[Entry?]] = []
    private var places: [PeerID: Int32] = [:]
    private var free: [Int32] = []
    /// The alive and suspect members, sorted, including this node.
    private(set) var up: [PeerID] = []
    /// The members with an open accusation, sorted.
    private(set) var accused: [PeerID] = []
    private(set) var suspicions: [PeerID: Suspicion] = [:]
    private(set) var dead: [PeerID] = []
    private(set) var left: [PeerID] = []
    /// The XOR of mix(id, boot, incarnation) over the members that are up; equal tables have equal hashes.
    private(set) var stateHash: UInt64 = 0
    /// The time of the last change of `stateHash`.
    private(set) var changedAt: MonotonicInstant

    init(at now: MonotonicInstant) { changedAt = now }

    subscript(id: PeerID) -> Entry? {
        guard let place = places[id] else { return nil }
        return chunks[Int(place) / Self.chunkSize][Int(place) % Self.chunkSize]
    }

    // Accessors for the fields that every datagram needs. Copying a whole entry retains and releases a dozen
    // references.

    func load(of id: PeerID) -> LoadRecord? {
        guard let place = places[id] else { return nil }
        return chunks[Int(place) / Self.chunkSize][Int(place) % Self.chunkSize]?.member.load
    }

    func incarnation(of id: PeerID) -> UInt32? {
        guard let place = places[id] else { return nil }
        return chunks[Int(place) / Self.chunkSize][Int(place) % Self.chunkSize]?.member.incarnation
    }

    func bootID(of id: PeerID) -> UInt64? {
        guard let place = places[id] else { return nil }
        return chunks[Int(place) / Self.chunkSize][Int(place) % Self.chunkSize]?.member.bootID
    }

    static let chunkSize = 16

    var count: Int { places.count }
    var isFull: Bool { places.count >= Self.membersMax }

    /// Changes an entry in place; `change` must not modify its state, boot ID or incarnation.
    mutating func update(_ id: PeerID, _ change: (inout Entry) -> Void) {
        guard let place = places[id] else { return }
        let (chunk, offset) = (Int(place) / Self.chunkSize, Int(place) % Self.chunkSize)
        if var entry = chunks[chunk][offset] {
            chunks[chunk][offset] = nil
            change(&entry)
            chunks[chunk][offset] = entry
        }
    }

    /// Replaces a member's entry with one that is at least as new.
    mutating func set(_ entry: Entry, at now: MonotonicInstant) {
        let id = entry.member.id
        let before = self[id]
        if let known = before?.member {
            precondition(
                (known.bootID, known.incarnation) <= (entry.member.bootID, entry.member.incarnation),
                """
                \(id) goes back from boot \(known.bootID), incarnation \(known.incarnation) \
                to \(entry.member.bootID), \(entry.member.incarnation)
                """)
        }
        store(entry)
        reindex(id, from: before?.member, to: entry.member, at: now)
    }

    private mutating func store(_ entry: Entry) {
        let id = entry.member.id
        if let place = places[id] {
            chunks[Int(place) / Self.chunkSize][Int(place) % Self.chunkSize] = entry
        } else if let place = free.popLast() {
            places[id] = place
            chunks[Int(place) / Self.chunkSize][Int(place) % Self.chunkSize] = entry
        } else {
            if chunks.last.map({ $0.count == Self.chunkSize }) ?? true { chunks.append([]) }
            let chunk = chunks.count - 1
            places[id] = Int32(chunk * Self.chunkSize + chunks[chunk].count)
            chunks[chunk].append(entry)
        }
    }

    mutating func forget(_ id: PeerID, at now: MonotonicInstant) {
        guard let gone = self[id], let place = places.removeValue(forKey: id) else { return }
        chunks[Int(place) / Self.chunkSize][Int(place) % Self.chunkSize] = nil
        free.append(place)
        setSuspicion(nil, of: id)
        reindex(id, from: gone.member, to: nil, at: now)
    }

    // MARK: Fields outside the lists and the hash

    mutating func updateLoad(_ load: LoadRecord, of id: PeerID, at written: MonotonicInstant) {
        update(id) {
            $0.member.load = load
            $0.member.loadAt = written
        }
    }

    mutating func setSuspicion(_ suspicion: Suspicion?, of id: PeerID) {
        if let suspicion {
            if suspicions.updateValue(suspicion, forKey: id) == nil { accused.insertSorted(id) }
        } else if suspicions.removeValue(forKey: id) != nil {
            accused.removeSorted(id)
        }
    }

    /// Marks a user record as seen and returns whether it was new.
    mutating func admitUserRecord(_ sequence: UInt32, from id: PeerID) -> Bool {
        var isNew = false
        update(id) { isNew = sequence > 0 && $0.userWindow.admit(UInt64(sequence)) }
        return isNew
    }

    /// All members sorted by id.
    var members: [Member] { chunks.joined().compactMap { $0?.member }.sorted { $0.id < $1.id } }

    /// All IDs, in an order that depends only on the order of insertion.
    var ids: [PeerID] { chunks.joined().compactMap { $0?.member.id } }

    /// Evicts the oldest tombstone if the table is full, and returns whether another member fits.
    mutating func evictTombstoneIfFull(at now: MonotonicInstant) -> Bool {
        guard isFull else { return true }
        let oldest = (dead + left).min { (self[$0]?.downSince ?? now) < (self[$1]?.downSince ?? now) }
        guard let oldest else { return false }
        forget(oldest, at: now)
        return true
    }

    /// Removes the tombstones from before `instant`.
    mutating func expireTombstones(before instant: MonotonicInstant, at now: MonotonicInstant) {
        for id in dead + left where (self[id]?.downSince ?? now) < instant { forget(id, at: now) }
    }

    /// Updates the state hash and the sorted lists after a member was added, changed or removed.
    private mutating func reindex(_ id: PeerID, from before: Member?, to after: Member?, at now: MonotonicInstant) {
        let change = Self.term(before) ^ Self.term(after)
        if change != 0 {
            stateHash ^= change
            changedAt = now
        }
        guard before?.state != after?.state else { return }
        let wasUp = before?.isUp == true
        let isUp = after?.isUp == true
        if wasUp, !isUp { up.removeSorted(id) }
        if !wasUp, isUp { up.insertSorted(id) }
        if before?.state == .dead { dead.removeSorted(id) }
        if before?.state == .left { left.removeSorted(id) }
        if after?.state == .dead { dead.insertSorted(id) }
        if after?.state == .left { left.insertSorted(id) }
        precondition(
            up.count + dead.count + left.count == places.count,
            "\(up.count) up, \(dead.count) dead and \(left.count) departed are not \(places.count) members")
    }

    static func term(_ member: Member?) -> UInt64 {
        guard let member, member.isUp else { return 0 }
        return SplitMix64.mix(
            SplitMix64.mix(SplitMix64.mix(member.id.rawValue) ^ member.bootID) &+ UInt64(member.incarnation))
    }
}

/// Applies records to the table.
///
/// Within one boot, alive with a higher incarnation overrides everything but left. At the same incarnation, suspect
/// overrides alive and dead overrides both. Left is final. A higher boot ID overrides any state.
extension MemberTable {
    /// The effect of an alive record.
    enum Arrival: Hashable, Sendable {
        /// The record is not newer than the entry.
        case notNew
        /// The table has no room for another member.
        case refused
        case joined(Member)
        case renewed(from: Member, to: Member)
    }

    /// Applies a member's alive record, which ends any accusation of it.
    mutating func admit(_ alive: AliveRecord, at now: MonotonicInstant) -> Arrival {
        guard var entry = self[alive.id] else {
            guard evictTombstoneIfFull(at: now) else { return .refused }
            let member = Member(alive)
            set(Entry(member: member), at: now)
            return .joined(member)
        }
        let before = entry.member
        guard alive.bootID >= before.bootID else { return .notNew }
        if alive.bootID > before.bootID {
            entry = Entry(member: before)
            entry.member.load = Member(alive).load
            entry.member.loadAt = nil
        } else {
            guard before.state != .left, alive.incarnation > before.incarnation else { return .notNew }
        }
        entry.member.bootID = alive.bootID
        entry.member.incarnation = alive.incarnation
        entry.member.metadata = alive.metadata
        entry.member.state = .alive
        entry.member.condition = entry.member.condition == .stalled ? .well : entry.member.condition
        entry.downSince = nil
        entry.addressIndex = before.metadata == alive.metadata ? entry.addressIndex : 0
        if before.state == .dead, alive.bootID == before.bootID { entry.returns.countReturn(at: now) }
        setSuspicion(nil, of: alive.id)
        set(entry, at: now)
        return .renewed(from: before, to: entry.member)
    }

    /// Marks a member as suspect; `isStalled` if its kernel accepts connections.
    mutating func suspect(_ before: Entry, isStalled: Bool, at now: MonotonicInstant) -> Member {
        var entry = self[before.member.id] ?? before
        entry.member.state = .suspect
        if isStalled { entry.member.condition = .stalled }
        set(entry, at: now)
        return entry.member
    }

    /// Marks a member as dead or left, which ends any accusation of it.
    mutating func markDown(
        _ before: Entry, by claim: MemberClaim, to state: Member.State, at now: MonotonicInstant
    ) -> Member {
        precondition(state == .dead || state == .left, "\(claim.subject) is taken down to \(state)")
        var entry = before
        entry.member.state = state
        entry.member.condition = .well
        entry.member.incarnation = max(entry.member.incarnation, claim.incarnation)
        entry.downSince = now
        setSuspicion(nil, of: claim.subject)
        set(entry, at: now)
        return entry.member
    }
}

/// A sorted list of distinct members.
extension [PeerID] {
    mutating func insertSorted(_ id: PeerID) {
        let place = partitioningIndex { $0 >= id }
        if place < count, self[place] == id { return }
        insert(id, at: place)
    }

    mutating func removeSorted(_ id: PeerID) {
        let place = partitioningIndex { $0 >= id }
        if place < count, self[place] == id { remove(at: place) }
    }
}

/// An initial member table that many simulated nodes share, copy-on-write.
package struct SharedMemberTable: Sendable {
    var table: MemberTable

    package init(_ members: [(id: PeerID, bootID: UInt64, metadata: MemberMetadata)], at now: MonotonicInstant) {
        table = MemberTable(at: now)
        for (id, bootID, metadata) in members {
            let alive = AliveRecord(id: id, bootID: bootID, incarnation: 0, metadata: metadata)
            table.set(MemberTable.Entry(member: Member(alive)), at: now)
        }
    }
}
