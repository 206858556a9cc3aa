internal import ClusterModel

/// What this node says to the others, and what it hears of their load, holdings and records.
extension LocalNode {
    // MARK: Choice

    mutating func nextNumber() -> UInt32 { UInt32(truncatingIfNeeded: random.next() >> 32) }

    /// Up to `count` members that are up, without repetition, this node never among them.
    mutating func randomLiveMembers(_ count: Int, excluding excluded: [PeerID] = []) -> [PeerID] {
        let up = table.up
        var picked: [PeerID] = []
        // Rejection sampling: cheap as long as few are picked of many; for few members all are tried in order.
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

    // MARK: Pings and answers

    func payload(_ number: UInt32) -> ProbePayload {
        ProbePayload(
            number: number, stateHash: table.stateHash, upCount: UInt16(clamping: table.up.count),
            mapRoot: mapRoots.own, load: ownLoad)
    }

    var leaveClaim: MemberClaim {
        MemberClaim(kind: .left, subject: id, bootID: bootID, incarnation: own.incarnation, accuser: id)
    }

    /// What a member that is not simply alive should hear of itself.
    private func status(of member: Member) -> MemberClaim? {
        switch member.state {
        case .alive, .left: nil
        case .suspect: MemberClaim(.suspect, member, by: id)
        case .dead: MemberClaim(.dead, member, by: id)
        }
    }

    /// Pings a member at the address that answered last, or with `attempt` at one behind it.
    mutating func sendPing(to entry: MemberTable.Entry, number: UInt32, attempt: Int = 0) {
        // The claim first: the answer then shows the refutation.
        var records: [GossipRecord] = []
        if let claim = status(of: entry.member) { records.append(.claim(claim)) }
        records.append(.ping(payload(number)))
        records += padding
        if let updates = unsentCacheSummary(to: entry.member.id) { records.append(updates) }
        let address = entry.member.metadata.address(at: Int(entry.addressIndex) + attempt)
        outbox.send(records, to: address, piggybackingFor: table.up.count)
    }

    /// Tells a dead member so and pings it: only the member itself can decide, by refuting.
    mutating func pingDeadMember(_ member: Member, at address: PeerAddress) {
        outbox.send([.claim(MemberClaim(.dead, member, by: id)), .ping(payload(nextNumber()))], to: address, as: .repair)
    }

    /// What a node sends beside its questions when its address is not the one that it advertises: nobody answers more
    /// bytes there than came.
    var padding: [GossipRecord] {
        ownLoad.flags.contains(.addressMismatch) ? [AliveRecord(own).refutation] : []
    }

    /// Answers a ping that came in a datagram of so many bytes.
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

    /// The ack for an address that its sender does not advertise: alone, and no longer than the question.
    private func shortAck(_ number: UInt32, to origin: Origin, bytes: Int) -> GossipRecord {
        // Who doubts its address already need not be told again, and leaves room for an ack.
        let isDoubtful = table[origin.id]?.member.load.flags.contains(.addressMismatch) ?? false
        let seenAt = table.knows(origin) && !isDoubtful ? origin.source : nil
        let ack = GossipRecord.ack(incarnation: ownIncarnation, payload(number), seenAt: seenAt)
        if GossipCodec.encode(ack).count <= bytes { return ack }
        let echo = GossipRecord.echo(number: number, incarnation: ownIncarnation, seenAt: seenAt)
        if GossipCodec.encode(echo).count <= bytes { return echo }
        return .echo(number: number, incarnation: ownIncarnation, seenAt: nil)
    }

    /// This node's holdings, if the peer has not been sent them as they are now; counts them as sent.
    private mutating func unsentCacheSummary(to peer: PeerID) -> GossipRecord? {
        guard cacheSummaryVersion > 0, let told = table[peer]?.cacheSummarySent, told != cacheSummaryVersion else { return nil }
        table.cacheSummarySent(cacheSummaryVersion, to: peer)
        return .cacheSummary(own.cacheSummary)
    }

    // MARK: Records of the layer above

    /// Longest record that `publish` takes with this `packetLimit`, in bytes.
    var publishBytesMax: Int {
        min(
            Membership.userRecordBytesMax,
            configuration.datagramBytesMax - GossipCodec.frameBytesMax - Membership.userRecordHeaderBytes)
    }

    /// Longest record that `sendDirect` takes, in bytes.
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
            at: now)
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

    /// Delivers and passes on a record that a member published, once.
    mutating func learn(_ user: UserRecord, at now: MonotonicInstant) {
        guard user.origin != id, let entry = table[user.origin], entry.member.isUp,
            entry.member.bootID == user.bootID, table.admitUserRecord(user.sequence, from: user.origin)
        else { return }
        outbox.gossip(user, at: now)
        outbox.effects.append(.deliver(user.bytes, from: user.origin))
    }

    mutating func deliverDirect(_ bytes: [UInt8], from origin: Origin) {
        guard let member = table[origin.id]?.member, member.isUp, member.bootID == origin.bootID else {
            outbox.counters.dropped.directs += 1
            return
        }
        outbox.effects.append(.deliverDirect(bytes, from: origin.id))
    }

    // MARK: Load and holdings of others

    /// Takes what a ping or an ack says of its sender beside the membership.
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
            // Word that nothing has changed makes the record young again.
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
        guard peer != id, let entry = table[peer], entry.member.bootID == bootID, entry.member.cacheSummary != cacheSummary
        else { return }
        table.updateCacheSummary(cacheSummary, of: peer)
        guard let member = table[peer]?.member else { return }
        outbox.effects.append(.report(MemberChange(kind: .cacheSummary, member: member)))
    }

    // MARK: To all

    mutating func push(at now: MonotonicInstant) {
        let addresses = randomLiveMembers(Dissemination.pushFanOut).compactMap { table[$0]?.address }
        outbox.push(to: addresses, membersUp: table.up.count, at: now)
    }

    /// The table from a random place on, this node first, so that a table too large for one message is covered in turns.
    ///
    /// `requester` is what this node knew of who asks until it did: a copy learns so that its identity is in use.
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
