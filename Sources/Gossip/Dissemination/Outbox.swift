internal import ClusterModel

/// Collects a node's output: ordered effects, queued broadcasts and the counters for both.
struct Outbox: Sendable {
    /// The traffic class of a datagram in the counters.
    enum Use { case probing, membership, repair, direct }

    /// The maximum plaintext size of a datagram.
    let datagramBytesMax: Int
    var effects: [Membership.Effect] = []
    var counters = GossipCounters()
    var dissemination: Dissemination
    /// The time of the next push; nil if no broadcast needs one.
    var nextPushAt: MonotonicInstant?

    init(datagramBytesMax: Int, bytesPerSecond: Int, at now: MonotonicInstant) {
        self.datagramBytesMax = datagramBytesMax
        dissemination = Dissemination(bytesPerSecond: bytesPerSecond, at: now)
    }

    /// All counters, including the bytes of piggybacked and pushed broadcasts.
    var report: GossipCounters {
        var report = counters
        let updates = dissemination.sentBytes
        report.sentBytes.membership += updates[0]
        report.sentBytes.load = updates[1]
        report.sentBytes.user = updates[2]
        report.dropped.heldBack = dissemination.heldBack
        return report
    }

    // MARK: Datagrams

    /// Sends the records in one datagram.
    mutating func send(_ records: [GossipRecord], to address: PeerAddress, as use: Use = .probing) {
        let framed = records.map { GossipCodec.encode($0) }
        count(framed, as: use)
        sendFramed(framed, to: address)
    }

    /// Sends a probe or its reply, and piggybacks as many broadcasts as fit.
    ///
    /// If `now` is given, the token bucket is refilled first.
    mutating func send(
        _ records: [GossipRecord], to address: PeerAddress, piggybackingFor membersUp: Int,
        at now: MonotonicInstant? = nil
    ) {
        var framed = records.map { GossipCodec.encode($0) }
        count(framed, as: .probing)
        let used = framed.reduce(0) { $0 + $1.count }
        let updates = dissemination.take(
            datagrams: 1, budget: datagramBytesMax - used, members: membersUp, pushesOnly: false, at: now)
        framed += updates.first ?? []
        sendFramed(framed, to: address)
    }

    /// Sends repair records in as few datagrams as possible.
    ///
    /// Records that the token bucket refuses are left to the next comparison.
    mutating func sendPacked(_ records: [GossipRecord], to address: PeerAddress, at now: MonotonicInstant) {
        var batch: [GossipRecord] = []
        var size = 0
        for record in records {
            let bytes = GossipCodec.encode(record).count
            guard bytes <= datagramBytesMax else { continue }
            if size + bytes > datagramBytesMax {
                guard dissemination.admits(size, at: now) else { return }
                send(batch, to: address, as: .repair)
                batch = []
                size = 0
            }
            batch.append(record)
            size += bytes
        }
        if !batch.isEmpty, dissemination.admits(size, at: now) { send(batch, to: address, as: .repair) }
    }

    private mutating func count(_ framed: [[UInt8]], as use: Use) {
        let bytes = framed.reduce(0) { $0 + UInt64($1.count) }
        switch use {
        case .probing: counters.sentBytes.probing += bytes
        case .membership: counters.sentBytes.membership += bytes
        case .repair: counters.sentBytes.repair += bytes
        case .direct: counters.sentBytes.direct += bytes
        }
    }

    private mutating func sendFramed(_ framed: [[UInt8]], to address: PeerAddress) {
        var writer = ByteWriter(capacity: datagramBytesMax)
        for record in framed { writer.append(contentsOf: record) }
        precondition(
            writer.bytes.count <= datagramBytesMax,
            "a datagram of \(writer.bytes.count) bytes, at most \(datagramBytesMax) fit a packet")
        counters.sent.datagrams += 1
        counters.sent.bytes += UInt64(writer.bytes.count)
        effects.append(.send(writer.bytes, to: address))
    }

    // MARK: Broadcasts

    /// Queues a record for piggybacking and, with `pushing`, schedules a push after `delay`.
    ///
    /// The record replaces an older one with the same key.
    mutating func gossip(
        _ record: GossipRecord, as key: Dissemination.Key, pushing: Bool = true,
        delay: Duration = Dissemination.pushDelay,
        at now: MonotonicInstant
    ) {
        let bytes = GossipCodec.encode(record)
        // The record is from a member with a larger packet limit; members with such a limit spread it.
        guard bytes.count <= datagramBytesMax else {
            counters.dropped.tooLong += 1
            return
        }
        let dropped = dissemination.enqueue(
            bytes, as: key, pushing: pushing, isExempt: record.isUrgent, isHurried: record.isHurried)
        if dropped > 0 {
            counters.dropped.userRecords += UInt64(dropped)
            effects.append(.notice(.userRecordsDropped(dropped)))
        }
        guard pushing else { return }
        let due = now + delay
        nextPushAt = nextPushAt.map { min($0, due) } ?? due
    }

    /// Broadcasts a user record; it is batched at every hop, unless it is urgent and the cluster is small.
    mutating func gossip(_ user: UserRecord, membersUp: Int, at now: MonotonicInstant) {
        let isBatched = !user.isUrgent || membersUp > Dissemination.unbatchedMembersMax
        gossip(
            .user(user), as: .user(user.origin, user.sequence),
            delay: isBatched ? Dissemination.batchDelay : Dissemination.pushDelay, at: now)
    }

    /// Pushes pending broadcasts to these addresses; the remainder follows in the next round.
    mutating func push(to addresses: [PeerAddress], membersUp: Int, at now: MonotonicInstant) {
        for address in addresses {
            let datagrams = dissemination.take(
                datagrams: Dissemination.pushDatagramsMax, budget: datagramBytesMax, members: membersUp,
                pushesOnly: true, at: now)
            for records in datagrams { sendFramed(records, to: address) }
        }
        let interval = dissemination.roundInterval(members: membersUp)
        // A node without peers stops pushing until a join creates the next broadcast.
        nextPushAt = dissemination.wantsPush && !addresses.isEmpty ? now + interval : nil
    }
}
