internal import ClusterModel

/// Finds and mends differences of two tables: small ones by datagrams, large ones by exchanging whole states.
struct AntiEntropy: Sendable {
    /// What an outgoing exchange is for.
    enum Purpose: Hashable, Sendable {
        case seed(PeerAddress)
        case remembered(PeerAddress)
        case repair(PeerID)
    }

    private struct Outgoing: Sendable {
        var id: Membership.ExchangeID
        var purpose: Purpose
        var deadline: MonotonicInstant
    }

    private var outgoing: [Outgoing] = []
    private var lastID: UInt64 = 0
    private var nextRepairAt = MonotonicInstant(nanoseconds: .min)

    /// An exchange without an answer has failed after this long, in periods.
    static let timeoutPeriods = 10.0
    /// Repairs by stream at once that datagrams give cause for.
    static let repairsMax = 8
    /// Least time between two repairs of this node, in periods.
    static let repairPeriods = 1.0
    /// A table that changed less than this many periods ago may differ because news is under way.
    static let quietPeriods = 0.25
    /// Counts that differ by more are no news under way.
    static let farCount = 8
    /// Least time between two repairs while the tables are far apart, in periods.
    static let farPeriods = 0.25
    /// Buckets that may differ before a stream is the cheaper way.
    private static let bucketsByDatagramMax = 8
    /// Alive records that one `want` may ask for, and gets in as many datagrams as they need.
    static let wantedMax = 16

    var count: Int { outgoing.count }
    /// Whether a repair by stream is under way.
    var isRepairing: Bool { outgoing.contains { if case .repair = $0.purpose { true } else { false } } }

    /// Whether one more may begin that a datagram of this peer gives cause for.
    ///
    /// One that hangs must not hold up those with other peers: after a heal each of them has other news.
    func mayRepair(with peer: PeerID) -> Bool {
        let repairs = outgoing.filter { if case .repair = $0.purpose { true } else { false } }
        return repairs.count < Self.repairsMax && !repairs.contains { $0.purpose == .repair(peer) }
    }

    mutating func begin(_ purpose: Purpose, at now: MonotonicInstant, period: Duration) -> Membership.ExchangeID {
        lastID += 1
        let id = Membership.ExchangeID(rawValue: lastID)
        outgoing.append(Outgoing(id: id, purpose: purpose, deadline: now + period * Self.timeoutPeriods))
        return id
    }

    /// The purpose of an exchange that ended; nil when it is not under way.
    mutating func end(_ id: Membership.ExchangeID) -> Purpose? {
        guard let index = outgoing.firstIndex(where: { $0.id == id }) else { return nil }
        return outgoing.remove(at: index).purpose
    }

    /// Takes out the exchanges that nobody answered.
    mutating func expired(at now: MonotonicInstant) -> [Purpose] {
        let late = outgoing.filter { $0.deadline <= now }.map(\.purpose)
        outgoing.removeAll { $0.deadline <= now }
        return late
    }

    /// Whether a difference that shows now is worth a repair; a yes counts as one.
    ///
    /// A table that has just changed may differ because news is under way, unless the counts are `far` apart.
    mutating func wantsRepair(
        at now: MonotonicInstant, tableChangedAt: MonotonicInstant, isFar: Bool, period: Duration
    ) -> Bool {
        guard now >= nextRepairAt, isFar || now - tableChangedAt >= period * Self.quietPeriods, !isRepairing else {
            return false
        }
        nextRepairAt = now + period * (isFar ? Self.farPeriods : Self.repairPeriods)
        return true
    }

    // MARK: By stream

    /// Sends this node's whole state to `address`, for the other's in return.
    mutating func exchange(
        for purpose: Purpose, to address: PeerAddress, expecting peer: PeerID?, at now: MonotonicInstant,
        as local: inout LocalNode
    ) {
        precondition(purpose != .repair(local.id), "\(local.id) exchanges states with itself")
        let id = begin(purpose, at: now, period: local.configuration.period)
        let state = local.fullState(at: now)
        local.outbox.effects.append(.exchange(id, to: address, expecting: peer, state))
    }

    mutating func exchange(with peer: PeerID, at now: MonotonicInstant, as local: inout LocalNode) {
        guard let address = local.table[peer]?.address else { return }
        exchange(for: .repair(peer), to: address, expecting: peer, at: now, as: &local)
    }

    /// What a datagram gives cause for: one at a time with each peer, as it can give cause for many.
    mutating func exchangeOnce(with peer: PeerID, at now: MonotonicInstant, as local: inout LocalNode) {
        guard mayRepair(with: peer) else { return }
        local.outbox.counters.antiEntropy.byStream += 1
        exchange(with: peer, at: now, as: &local)
    }

    /// Exchanges states with the sender of a datagram, which may be a stranger.
    mutating func fullRepair(with origin: Origin, at now: MonotonicInstant, as local: inout LocalNode) {
        local.outbox.counters.antiEntropy.byStream += 1
        let address = local.table[origin.id]?.address ?? origin.source
        exchange(for: .repair(origin.id), to: address, expecting: origin.id, at: now, as: &local)
    }

    /// The other knows what no datagram tells.
    mutating func repairByStream(with origin: Origin, at now: MonotonicInstant, as local: inout LocalNode) {
        guard local.stage == .running, local.table.knows(origin),
            wantsRepair(
                at: now, tableChangedAt: local.table.changedAt, isFar: true, period: local.configuration.period)
        else { return }
        fullRepair(with: origin, at: now, as: &local)
    }

    // MARK: By datagrams

    /// The other's state hash differs from this node's.
    mutating func repair(_ origin: Origin, _ payload: ProbePayload, at now: MonotonicInstant, as local: inout LocalNode) {
        let difference = abs(Int(payload.upCount) - min(local.table.up.count, Int(UInt16.max)))
        let isStranger = !local.table.knows(origin)
        let isFar = difference > Self.farCount || isStranger
        guard local.stage == .running,
            wantsRepair(
                at: now, tableChangedAt: local.table.changedAt, isFar: isFar, period: local.configuration.period)
        else { return }
        local.outbox.counters.antiEntropy.differencesSeen += 1
        if isFar || local.table.isFull { return fullRepair(with: origin, at: now, as: &local) }
        local.outbox.counters.antiEntropy.byDatagrams += 1
        let count = Buckets.count(members: local.table.count, datagramBytesMax: local.configuration.datagramBytesMax)
        local.outbox.sendPacked(
            [.buckets(local.table.bucketHashes(count: count))], to: local.table.replyAddress(origin), at: now)
    }

    /// Answers with the buckets that differ; never to strangers, and never more than the requester will have use for.
    mutating func bucketsReceived(
        _ hashes: [UInt32], from origin: Origin, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        let count = hashes.count
        guard local.stage == .running, local.table.knows(origin), count >= Buckets.countMin, count <= Buckets.countMax,
            count & (count - 1) == 0
        else { return }
        let own = local.table.bucketHashes(count: count)
        let differing = own.indices.filter { own[$0] != hashes[$0] }
        guard !differing.isEmpty else { return }
        let records = differing.prefix(Self.bucketsByDatagramMax).map { index in
            GossipRecord.bucket(
                index: UInt16(index), of: UInt16(count), local.table.statuses(inBucket: index, of: count))
        }
        let fits = records.allSatisfy { GossipCodec.encode($0).count <= local.configuration.datagramBytesMax }
        guard differing.count <= Self.bucketsByDatagramMax, fits else {
            return exchangeOnce(with: origin.id, at: now, as: &local)
        }
        local.outbox.sendPacked(records, to: local.table.replyAddress(origin), at: now)
    }

    /// Sends the records that a member lacks.
    func wanted(_ ids: [PeerID], by origin: Origin, at now: MonotonicInstant, as local: inout LocalNode) {
        guard local.stage == .running, local.table.knows(origin) else { return }
        let records = ids.prefix(Self.wantedMax).compactMap { id in
            local.table[id].map { GossipRecord(describing: $0.member, by: local.id) }
        }
        local.outbox.sendPacked(records, to: local.table.replyAddress(origin), at: now)
    }
}

/// A table in shares, by a hash of the id: two nodes compare hashes of the shares and send only those that differ.
enum Buckets {
    static let countMax = 256
    static let countMin = 16
    /// Members per bucket that are aimed at: one bucket is a third of a small packet.
    private static let membersAimed = 8

    /// A power of two that fits both the table and the packet.
    static func count(members: Int, datagramBytesMax: Int) -> Int {
        var count = countMin
        while count < countMax, count * membersAimed < members, count * 2 * 4 + GossipCodec.frameBytesMax <= datagramBytesMax
        {
            count *= 2
        }
        return count
    }

    static func index(of id: PeerID, count: Int) -> Int { Int(SplitMix64.mix(id.rawValue) >> 40) & (count - 1) }
}

extension MemberTable {
    /// One hash per bucket over the members that are up.
    func bucketHashes(count: Int) -> [UInt32] {
        var hashes = [UInt64](repeating: 0, count: count)
        for id in up { hashes[Buckets.index(of: id, count: count)] ^= Self.term(self[id]?.member) }
        return hashes.map { UInt32(truncatingIfNeeded: $0 ^ $0 >> 32) }
    }

    /// All that is known of the members in one bucket, the down included, by id.
    func statuses(inBucket index: Int, of count: Int) -> [MemberStatus] {
        ids.filter { Buckets.index(of: $0, count: count) == index }.sorted().compactMap { id in
            self[id].map {
                MemberStatus(
                    id: id, bootID: $0.member.bootID, incarnation: $0.member.incarnation, state: $0.member.state)
            }
        }
    }
}
