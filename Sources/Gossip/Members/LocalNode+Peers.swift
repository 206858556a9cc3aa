internal import ClusterModel

/// Sends pings, acks and user records, and applies the load, cache summaries and user records of peers.
extension LocalNode {
    // MARK: Random selection

    mutating func nextNumber() -> UInt32 { UInt32(truncatingIfNeeded: random.next() >> 32) }

    /// Returns up to `count` distinct peers that are up.
    mutating func randomLiveMembers(_ count: Int, excluding excluded: [PeerID] = []) -> [PeerID] {
        let up = table.up
        var picked: [PeerID] = []
        // Rejection sampling is cheap only when few of many are picked, so small tables use a pool.
        if up.count <= 4 * (count + excluded.count + 1) {
            var pool = up.filter { $0 != id && !excluded.contains($0) }
            while picked.count < count, !pool.isEmpty {
                picked.append(pool.remove(at: Int(random.next() >> 33) % pool.count))
            }
            return picked
        }
        while picked.count < count {
            let one = up[Int(random.next() >> 33) % up.count]
            if one != id, !excluded.contains(one), !picked.contains(one) { picked.append(one) }
        }
        return picked
    }

    // MARK: Pings and acks

    func payload(_ number: UInt32) -> ProbePayload {
        ProbePayload(
            number: number, stateHash: table.stateHash, upCount: UInt16(clamping: table.up.count),
            mapRoot: mapRoots.own, load: ownLoad)
    }

    var leaveClaim: MemberClaim {
        MemberClaim(kind: .left, subject: id, bootID: bootID, incarnation: own.incarnation, accuser: id)
    }

    /// The claim to send to a suspect or dead member, so that it can refute.
    private func status(of member: Member) -> MemberClaim? {
        switch member.state {
        case .alive, .left: nil
        case .suspect: MemberClaim(.suspect, member, by: id)
        case .dead: MemberClaim(.dead, member, by: id)
        }
    }

    /// Pings a member at the address that answered last, or `attempt` addresses after that one.
    mutating func sendPing(to entry: MemberTable.Entry, number: UInt32, attempt: Int = 0) {
        // The claim comes first, so that the ack shows the refutation.
        var records: [GossipRecord] = []
        if let claim = status(of: entry.member) { records.append(.claim(claim)) }
        records.append(.ping(payload(number)))
        records += padding
        if let updates = unsentCacheSummary(to: entry.member.id) { records.append(updates) }
        let address = entry.member.metadata.address(at: Int(entry.addressIndex) + attempt)
        outbox.send(records, to: address, piggybackingFor: table.up.count)
    }

    /// Notifies a dead member of its status and pings it; only its own refutation can revive it.
    mutating func pingDeadMember(_ member: Member, at address: PeerAddress) {
        outbox.send(
            [.claim(MemberClaim(.dead, member, by: id)), .ping(payload(nextNumber()))], to: address, as: .repair)
    }

    /// Extra records for requests from an unadvertised address, because peers reply there with at most the bytes that
    /// they received.
    var padding: [GossipRecord] {
        ownLoad.flags.contains(.addressMismatch) ? [AliveRecord(own).refutation] : []
    }

    /// Answers a ping that arrived in a datagram of `bytes` bytes.
    mutating func answer(_ payload: ProbePayload, to origin: Origin, bytes: Int, at now: MonotonicInstant) {
        guard let entry = table[origin.id], table.isExpected(origin) else {
            return outbox.send([shortAck(payload.number, to: origin, bytes: bytes)], to: origin.source)
        }
        var records: [GossipRecord] = []
        if let claim = status(of: entry.member) { records.append(.claim(claim)) }
        records.append(.ack(incarnation: ownIncarnation, self.payload(payload.number), seenAt: nil))
        if stage == .leaving { records.append(.claim(leaveClaim)) }
        if ownIncarnation > 0, payload.stateHash != table.stateHash { records.append(AliveRecord(own).refutation) }
        if let updates = unsentCacheSummary(to: origin.id) { records.append(updates) }
        outbox.send(records, to: origin.source, piggybackingFor: table.up.count, at: now)
    }

    /// Returns the ack for an address that its sender does not advertise; it is no longer than the request.
    private func shortAck(_ number: UInt32, to origin: Origin, bytes: Int) -> GossipRecord {
        // A sender that already knows of the mismatch needs no `seenAt`, which leaves room for a full ack.
        let isDoubtful = table[origin.id]?.member.load.flags.contains(.addressMismatch) ?? false
        let seenAt = table.knows(origin) && !isDoubtful ? origin.source : nil
        let ack = GossipRecord.ack(incarnation: ownIncarnation, payload(number), seenAt: seenAt)
        if GossipCodec.encode(ack).count <= bytes { return ack }
        let echo = GossipRecord.echo(number: number, incarnation: ownIncarnation, seenAt: seenAt)
        if GossipCodec.encode(echo).count <= bytes { return echo }
        return .echo(number: number, incarnation: ownIncarnation, seenAt: nil)
    }

    /// Returns this node's cache summary if the peer lacks the current version, and marks it as sent.
    private mutating func unsentCacheSummary(to peer: PeerID) -> GossipRecord? {
        guard cacheSummaryVersion > 0, let sentVersion = table[peer]?.cacheSummarySent,
            sentVersion != cacheSummaryVersion
        else { return nil }
        table.update(peer) { [cacheSummaryVersion] in $0.cacheSummarySent = cacheSummaryVersion }
        return .cacheSummary(own.cacheSummary)
    }

    // MARK: User records

    /// The maximum size of a record for `publish` with this `packetLimit`, in bytes.
    var publishBytesMax: Int {
        min(
            Membership.userRecordBytesMax,
            configuration.datagramBytesMax - GossipCodec.frameBytesMax - Membership.userRecordHeaderBytes)
    }

    /// The maximum size of a record for `sendDirect`, in bytes.
    var directBytesMax: Int {
        min(Membership.directRecordBytesMax, configuration.datagramBytesMax - GossipCodec.frameBytesMax)
    }

    mutating func publish(_ bytes: [UInt8], isUrgent: Bool, at now: MonotonicInstant) {
        precondition(
            !bytes.isEmpty && bytes.count <= publishBytesMax,
            "a user record of \(bytes.count) bytes, 1...\(publishBytesMax) are allowed")
        guard stage == .running else { return }
        publishedSequence += 1
        outbox.gossip(
            UserRecord(origin: id, bootID: bootID, sequence: publishedSequence, bytes: bytes, isUrgent: isUrgent),
            membersUp: table.up.count, at: now)
    }

    mutating func sendDirect(_ bytes: [UInt8], to peer: PeerID) {
        precondition(
            !bytes.isEmpty && bytes.count <= directBytesMax,
            "a direct record of \(bytes.count) bytes, 1...\(directBytesMax) are allowed")
        guard stage == .running, peer != id, let entry = table[peer], entry.member.isUp else {
            outbox.counters.dropped.directs += 1
            return
        }
        outbox.send([.direct(bytes)], to: entry.address, as: .direct)
    }

    /// Delivers and forwards a member's user record, once.
    mutating func learn(_ user: UserRecord, at now: MonotonicInstant) {
        guard user.origin != id, let entry = table[user.origin], entry.member.isUp,
            entry.member.bootID == user.bootID, table.admitUserRecord(user.sequence, from: user.origin)
        else { return }
        outbox.gossip(user, membersUp: table.up.count, at: now)
        outbox.effects.append(.deliver(user.bytes, from: user.origin))
    }

    mutating func deliverDirect(_ bytes: [UInt8], from origin: Origin) {
        guard let member = table[origin.id]?.member, member.isUp, member.bootID == origin.bootID else {
            outbox.counters.dropped.directs += 1
            return
        }
        outbox.effects.append(.deliverDirect(bytes, from: origin.id))
    }

    // MARK: Load and cache summaries of peers

    /// Applies the load and the map root from a ping or an ack.
    mutating func learn(_ payload: ProbePayload, of origin: Origin, at now: MonotonicInstant) {
        learn(payload.load, of: origin.id, bootID: origin.bootID, age: .zero, rebroadcast: false, at: now)
        guard table.knows(origin) else { return }
        if mapRoots.differs(payload.mapRoot, at: now, period: configuration.period) {
            outbox.counters.antiEntropy.mapRootDifferences += 1
            outbox.effects.append(.mapRootDiffers(origin.id))
        }
    }

    mutating func learn(
        _ load: LoadRecord, of peer: PeerID, bootID: UInt64, age: Duration, rebroadcast rebroadcasts: Bool,
        at now: MonotonicInstant
    ) {
        guard peer != id, let entry = table[peer], entry.member.bootID == bootID else { return }
        let before = entry.member.load
        let isFirst = entry.member.loadAt == nil
        let written = MonotonicInstant(nanoseconds: now.nanoseconds &- age.nanoseconds)
        guard isFirst || load.isNewer(than: before) else {
            // An unchanged record refreshes the age.
            if load.sequence == before.sequence, let known = entry.member.loadAt, written > known {
                table.updateLoad(before, of: peer, at: written)
            }
            return
        }
        table.updateLoad(load, of: peer, at: written)
        let isPushed = load.loadClass != before.loadClass
        if rebroadcasts, load.differsSignificantly(after: before) {
            outbox.gossip(.load(peer, bootID: bootID, load, age: age), as: .load(peer), pushing: isPushed, at: now)
        }
        guard load != before, let member = table[peer]?.member else { return }
        outbox.effects.append(.report(MemberChange(kind: .load, member: member)))
    }

    mutating func learn(_ cacheSummary: CacheSummary, of peer: PeerID, bootID: UInt64) {
        guard peer != id, let entry = table[peer], entry.member.bootID == bootID,
            entry.member.cacheSummary != cacheSummary
        else { return }
        table.update(peer) { $0.member.cacheSummary = cacheSummary }
        guard let member = table[peer]?.member else { return }
        outbox.effects.append(.report(MemberChange(kind: .cacheSummary, member: member)))
    }

    // MARK: Pushes and full state

    mutating func push(at now: MonotonicInstant) {
        let addresses = randomLiveMembers(Dissemination.pushFanOut).compactMap { table[$0]?.address }
        outbox.push(to: addresses, membersUp: table.up.count, at: now)
    }

    /// Encodes the table: this node first, then the rest from a random position, so that successive messages cover an
    /// oversized table.
    ///
    /// `requester` is the peer's entry from before its request; from it a clone learns that its identity is in use.
    mutating func fullState(to requester: Member? = nil, at now: MonotonicInstant) -> [UInt8] {
        let members = table.members.filter { $0.id != id }
        let start = members.isEmpty ? 0 : Int(random.next() >> 33) % members.count
        let entries = ([own] + members[start...] + members[..<start]).map { member in
            let isReplaced = member.id == requester?.id && requester?.isUp == true
            let shown = isReplaced ? requester ?? member : member
            return StateMessage.Entry(shown, downSince: shown.isUp ? nil : table[shown.id]?.downSince, at: now)
        }
        return StateMessage(sender: id, bootID: bootID, entries: entries).encoded()
    }
}
