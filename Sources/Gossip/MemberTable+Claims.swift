internal import ClusterModel

/// What records do to the table.
///
/// Order within one boot: a higher incarnation of alive beats everything but left; suspect beats alive and dead beats
/// both at the same incarnation; left is final. A higher boot beats any of them.
extension MemberTable {
    /// What an alive record changed.
    enum Arrival: Hashable, Sendable {
        /// It is as old as what is known, or older.
        case notNew
        /// The table has no room for another member.
        case refused
        case joined(Member)
        case renewed(from: Member, to: Member)
    }

    /// Takes a member's own word; an accusation of the member ends with it.
    mutating func admit(_ alive: AliveRecord, at now: MonotonicInstant) -> Arrival {
        guard var entry = self[alive.id] else {
            guard makeRoom(at: now) else { return .refused }
            var load = LoadRecord()
            load.slots = alive.metadata.slots
            let member = Member(
                id: alive.id, bootID: alive.bootID, incarnation: alive.incarnation, state: .alive,
                metadata: alive.metadata, load: load)
            set(Entry(member: member), at: now)
            return .joined(member)
        }
        let before = entry.member
        guard alive.bootID >= before.bootID else { return .notNew }
        if alive.bootID > before.bootID {
            entry = Entry(member: before)
            entry.member.load = LoadRecord()
            entry.member.load.slots = alive.metadata.slots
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
        if before.state == .dead, alive.bootID == before.bootID { entry.returns.note(at: now) }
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

    /// Marks a member as dead or gone; an accusation of it ends.
    mutating func takeDown(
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
