internal import ClusterModel

/// Detects and repairs differences between two member tables.
///
/// Small differences are repaired by datagrams, large ones by a full state exchange (push/pull).
struct AntiEntropy: Sendable {
    /// The reason for an outgoing exchange.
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

    /// The timeout of an exchange, in periods.
    static let timeoutPeriods = 10.0
    /// The maximum number of concurrent stream repairs that datagrams trigger.
    static let repairsMax = 8
    /// The minimum time between two repairs, in periods.
    static let repairPeriods = 1.0
    /// A table that changed within this many periods may differ only because an update is still spreading.
    static let quietPeriods = 0.25
    /// A larger difference in member counts cannot be explained by updates in flight.
    static let farCount = 8
    /// The minimum time between two repairs while the tables differ widely, in periods.
    static let farPeriods = 0.25
    /// With more differing buckets, a stream is cheaper than datagrams.
    private static let bucketsByDatagramMax = 8
    /// The maximum number of alive records that one `want` record may request.
    static let wantedMax = 16

    var count: Int { outgoing.count }
    /// Whether a stream repair is in progress.
    var isRepairing: Bool { outgoing.contains { if case .repair = $0.purpose { true } else { false } } }

    mutating func begin(_ purpose: Purpose, at now: MonotonicInstant, period: Duration) -> Membership.ExchangeID {
        lastID += 1
        let id = Membership.ExchangeID(rawValue: lastID)
        outgoing.append(Outgoing(id: id, purpose: purpose, deadline: now + period * Self.timeoutPeriods))
        return id
    }

    /// Removes an exchange and returns its purpose; nil if it is not in progress.
    mutating func end(_ id: Membership.ExchangeID) -> Purpose? {
        guard let index = outgoing.firstIndex(where: { $0.id == id }) else { return nil }
        return outgoing.remove(at: index).purpose
    }

    /// Removes and returns the exchanges that timed out.
    mutating func expired(at now: MonotonicInstant) -> [Purpose] {
        let late = outgoing.filter { $0.deadline <= now }.map(\.purpose)
        outgoing.removeAll { $0.deadline <= now }
        return late
    }

    /// Decides whether to repair a difference now, and if so records the repair.
    ///
    /// A table that just changed may differ because of updates in flight, unless `isFar` is set.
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

    /// Sends this node's full state to `address` and requests the peer's.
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

    /// Starts an exchange that a datagram triggered, at most one per peer at a time.
    ///
    /// A hanging repair must not block repairs with other peers, each of which has different updates after a partition.
    mutating func exchangeOnce(with peer: PeerID, at now: MonotonicInstant, as local: inout LocalNode) {
        let repairs = outgoing.filter { if case .repair = $0.purpose { true } else { false } }
        guard repairs.count < Self.repairsMax, !repairs.contains(where: { $0.purpose == .repair(peer) }) else { return }
        local.outbox.counters.antiEntropy.byStream += 1
        exchange(with: peer, at: now, as: &local)
    }

    /// Exchanges states with the sender of a datagram, which need not be a member.
    mutating func fullRepair(with origin: Origin, at now: MonotonicInstant, as local: inout LocalNode) {
        local.outbox.counters.antiEntropy.byStream += 1
        // The address of an earlier boot may be that of a clone, which knows nothing of this one.
        let address = (local.table.knows(origin) ? local.table[origin.id]?.address : nil) ?? origin.source
        exchange(for: .repair(origin.id), to: address, expecting: origin.id, at: now, as: &local)
    }

    /// Exchanges states with a member whose information does not fit into datagrams.
    mutating func repairByStream(with origin: Origin, at now: MonotonicInstant, as local: inout LocalNode) {
        guard local.stage == .running, local.table.knows(origin),
            wantsRepair(
                at: now, tableChangedAt: local.table.changedAt, isFar: true, period: local.configuration.period)
        else { return }
        fullRepair(with: origin, at: now, as: &local)
    }

    // MARK: By datagrams

    /// Starts a repair because the peer's state hash differs from this node's.
    mutating func repair(_ origin: Origin, _ payload: ProbePayload, at now: MonotonicInstant, as local: inout LocalNode)
    {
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

    /// Replies to a known member with the buckets that differ, or starts an exchange if they are too many.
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

/// Partitions a member table by a hash of the ID.
///
/// Two nodes compare the hashes of their buckets and send only those that differ.
enum Buckets {
    static let countMax = 256
    static let countMin = 16
    /// The target number of members per bucket; such a bucket fills a third of a small packet.
    private static let membersAimed = 8

    /// Returns a bucket count, a power of two, that suits both the table and the packet size.
    static func count(members: Int, datagramBytesMax: Int) -> Int {
        var count = countMin
        while count < countMax, count * membersAimed < members,
            count * 2 * 4 + GossipCodec.frameBytesMax <= datagramBytesMax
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

    /// The statuses of all members in one bucket, including tombstones, sorted by ID.
    func statuses(inBucket index: Int, of count: Int) -> [MemberStatus] {
        ids.filter { Buckets.index(of: $0, count: count) == index }.sorted().compactMap { id in
            self[id].map {
                MemberStatus(
                    id: id, bootID: $0.member.bootID, incarnation: $0.member.incarnation, state: $0.member.state)
            }
        }
    }
}
