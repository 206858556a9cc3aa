internal import ClusterModel

/// What a node puts out: effects in the order in which they must happen, and news that waits for its turn.
///
/// It counts what leaves.
struct Outbox: Sendable {
    /// What a datagram is for, in the counters.
    enum Use { case probing, membership, repair, direct }

    /// Plaintext bytes of the longest datagram.
    let datagramBytesMax: Int
    var effects: [Membership.Effect] = []
    var counters = GossipCounters()
    var dissemination: Dissemination
    /// When news is pushed next; nil when none waits for it.
    var nextPushAt: MonotonicInstant?

    init(datagramBytesMax: Int, bytesPerSecond: Int, at now: MonotonicInstant) {
        self.datagramBytesMax = datagramBytesMax
        dissemination = Dissemination(bytesPerSecond: bytesPerSecond, at: now)
    }

    /// All counters, those of the news that ride and are pushed included.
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

    /// Sends the records of a probe or its answer, with as much news as fits behind them.
    ///
    /// The token bucket is filled up first if `now` is given.
    mutating func send(
        _ records: [GossipRecord], to address: PeerAddress, piggybackingFor membersUp: Int, at now: MonotonicInstant? = nil
    ) {
        var framed = records.map { GossipCodec.encode($0) }
        count(framed, as: .probing)
        let used = framed.reduce(0) { $0 + $1.count }
        let updates = dissemination.take(
            datagrams: 1, budget: datagramBytesMax - used, members: membersUp, pushesOnly: false, at: now)
        framed += updates.first ?? []
        sendFramed(framed, to: address)
    }

    /// Sends records that mend a table, in as few datagrams as hold them.
    ///
    /// What the token bucket holds back comes with the next comparison.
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

    // MARK: News

    /// Lets a record ride on what is sent anyway, and with `pushing` has it pushed after `delay`.
    ///
    /// It takes the place of older news under the same key.
    mutating func gossip(
        _ record: GossipRecord, as key: Dissemination.Key, pushing: Bool = true, delay: Duration = Dissemination.pushDelay,
        at now: MonotonicInstant
    ) {
        let bytes = GossipCodec.encode(record)
        // A record of a member with larger packets does not fit ours; whoever has larger ones spreads it.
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

    /// Spreads a user record; one that is not urgent waits for its like at every hop.
    mutating func gossip(_ user: UserRecord, at now: MonotonicInstant) {
        gossip(
            .user(user), as: .user(user.origin, user.sequence),
            delay: user.isUrgent ? Dissemination.pushDelay : Dissemination.batchDelay, at: now)
    }

    /// Sends the news that wants to be pushed to these members; what is left follows after `pushInterval`.
    mutating func push(to addresses: [PeerAddress], membersUp: Int, at now: MonotonicInstant) {
        for address in addresses {
            let datagrams = dissemination.take(
                datagrams: Dissemination.pushDatagramsMax, budget: datagramBytesMax, members: membersUp,
                pushesOnly: true, at: now)
            for records in datagrams { sendFramed(records, to: address) }
        }
        // A node without company waits for the first news that a newcomer gives cause for.
        nextPushAt = dissemination.wantsPush && !addresses.isEmpty ? now + Dissemination.pushInterval : nil
    }
}
