internal import ClusterModel

/// This node as a member: its own record, its member table and its announcements.
///
/// Probing, failure detection and joining change the table and send through this value.
struct LocalNode: Sendable {
    let configuration: GossipConfiguration
    let id: PeerID
    private(set) var bootID: UInt64
    private(set) var stage = LifecycleState.waiting
    var random: SplitMix64
    var table: MemberTable
    var outbox: Outbox
    var mapRoots: MapRootComparison
    private(set) var snapshots: PersistSchedule
    var publishedSequence: UInt32 = 0
    private var observations = AddressObservations()
    private var loadPushAllowedAt: MonotonicInstant
    /// Whether the metadata changed after peers first saw this boot ID.
    private var hasNewMetadata = false
    /// Increases with each change of this node's cache summary.
    var cacheSummaryVersion: UInt32 = 0

    /// Adds this node to `table`, which may already contain other members.
    init(
        configuration: GossipConfiguration, id: PeerID, bootID: UInt64, metadata: MemberMetadata, table: MemberTable,
        random: SplitMix64, at now: MonotonicInstant
    ) {
        self.configuration = configuration
        self.id = id
        self.bootID = bootID
        self.random = random
        self.table = table
        outbox = Outbox(
            datagramBytesMax: configuration.datagramBytesMax, bytesPerSecond: configuration.bytesPerSecond, at: now)
        mapRoots = MapRootComparison(at: now)
        snapshots = PersistSchedule(at: now)
        loadPushAllowedAt = now
        var member = Member(AliveRecord(id: id, bootID: bootID, incarnation: 0, metadata: metadata))
        member.load.sequence = 1
        self.table.set(MemberTable.Entry(member: member), at: now)
    }

    /// This node's own member record.
    var own: Member {
        table[id]?.member
            ?? Member(
                id: id, bootID: bootID, incarnation: 0, state: .left,
                metadata: MemberMetadata(name: "", address: PeerAddress(host: "", port: 0)), load: LoadRecord())
    }

    var ownLoad: LoadRecord { table.load(of: id) ?? LoadRecord() }
    var ownIncarnation: UInt32 { table.incarnation(of: id) ?? 0 }

    // MARK: Lifecycle

    mutating func enter(_ next: LifecycleState) {
        precondition(next > stage, "\(id) goes from \(stage) to \(next); a stage never comes back")
        stage = next
    }

    /// Switches to a higher boot ID, as after a restart, and returns whether it did.
    mutating func advanceBootID(_ boot: UInt64, at now: MonotonicInstant) -> Bool {
        guard stage == .running, boot > bootID, var entry = table[id] else { return false }
        bootID = boot
        outbox.counters.bootsTaken += 1
        publishedSequence = 0
        entry.member.bootID = boot
        entry.member.incarnation = 0
        hasNewMetadata = true
        table.set(entry, at: now)
        announce(at: now)
        return true
    }

    /// Broadcasts that this node leaves, and persists the members for the next start.
    mutating func announceLeave(at now: MonotonicInstant) {
        guard var entry = table[id] else { return }
        enter(.leaving)
        entry.member.state = .left
        table.set(entry, at: now)
        persist(at: now)
        outbox.gossip(.claim(leaveClaim), as: .status(id), at: now)
    }

    /// Refutes a claim by broadcasting a higher incarnation.
    mutating func raiseIncarnation(above incarnation: UInt32, at now: MonotonicInstant) {
        // At the maximum only a new boot ID helps; no honest run has 4 billion refutations.
        guard stage == .running, incarnation < .max, var entry = table[id] else { return }
        entry.member.incarnation = incarnation + 1
        table.set(entry, at: now)
        announce(isRefuting: incarnation >> 16 == (incarnation + 1) >> 16, at: now)
    }

    /// Broadcasts that this node is alive, without the metadata if peers already have it.
    mutating func announce(isRefuting: Bool = false, at now: MonotonicInstant) {
        guard stage == .running else { return }
        // Peers have the metadata unless it changed after they first saw this boot ID.
        let alive = AliveRecord(own)
        outbox.gossip(
            hasNewMetadata || isRefuting == false ? .alive(alive) : alive.refutation, as: .status(id), at: now)
    }

    /// Whether another process wrote this record with this node's boot ID, which only a copied machine does.
    ///
    /// An older record of this process has a lower incarnation.
    func isFromClone(_ alive: AliveRecord) -> Bool {
        alive.bootID == bootID && alive.incarnation >= own.incarnation
            && !own.metadata.isReached(at: alive.metadata.address)
    }

    // MARK: Reports

    /// Reports a change of a member to the shell.
    mutating func report(_ kind: MemberChange.Kind, _ member: Member, at now: MonotonicInstant) {
        outbox.effects.append(.report(MemberChange(kind: kind, member: member)))
        snapshots.changed(kind, at: now)
    }

    mutating func setCondition(_ condition: Member.Condition, of peer: PeerID) {
        guard var member = table[peer]?.member, member.condition != condition else { return }
        member.condition = condition
        table.update(peer) { $0.member.condition = condition }
        outbox.effects.append(.report(MemberChange(kind: .condition, member: member)))
    }

    /// Asks the shell to persist the members for a rejoin.
    mutating func persist(at now: MonotonicInstant) {
        snapshots.taken(at: now, interval: configuration.persistInterval)
        // Live members come first, then dead ones, which may return. Members that left are omitted.
        let others = table.members.filter { $0.id != id }
        let kept = others.filter(\.isUp) + others.filter { $0.state == .dead }
        outbox.effects.append(
            .persist(
                kept.prefix(JoinSchedule.rememberedMax).map {
                    MemberSnapshot(id: $0.id, name: $0.name, address: $0.address)
                }))
    }

    // MARK: Load, cache summary and metadata

    /// Applies the shell's load record and keeps the flags that the protocol sets itself.
    mutating func changeLoad(_ load: LoadRecord, at now: MonotonicInstant) {
        var next = load.rounded
        next.flags.subtract(.own)
        next.flags.formUnion(own.load.flags.intersection(.own))
        setLoad(next, at: now)
    }

    mutating func setFlag(_ flag: LoadRecord.Flags, _ isSet: Bool, at now: MonotonicInstant) {
        var next = own.load
        if isSet { next.flags.insert(flag) } else { next.flags.remove(flag) }
        setLoad(next, at: now)
    }

    private mutating func setLoad(_ load: LoadRecord, at now: MonotonicInstant) {
        let before = own.load
        var next = load
        next.sequence = before.sequence
        guard next != before else { return }
        next.sequence = before.sequence &+ 1
        table.updateLoad(next, of: id, at: now)
        guard next.differsSignificantly(after: before) else { return }
        // A change of class is pushed at most once per period; a change of draining is always pushed.
        let isPushed =
            next.loadClass != before.loadClass && (now >= loadPushAllowedAt || next.isDraining != before.isDraining)
        if isPushed { loadPushAllowedAt = now + configuration.period }
        outbox.gossip(.load(id, bootID: bootID, next, age: .zero), as: .load(id), pushing: isPushed, at: now)
    }

    mutating func updateCacheSummary(_ cacheSummary: CacheSummary) {
        guard cacheSummary != own.cacheSummary else { return }
        cacheSummaryVersion += 1
        table.update(id) { $0.member.cacheSummary = cacheSummary }
    }

    mutating func changeMetadata(_ metadata: MemberMetadata, at now: MonotonicInstant) {
        // Peers would refuse invalid metadata. The initialiser has already validated the first version.
        do throws(GossipConfigurationError) { try metadata.validate() } catch { return }
        guard var entry = table[id], entry.member.metadata != metadata, stage != .leaving,
            // At the maximum there is no incarnation that peers would accept as newer.
            entry.member.incarnation >> 16 < UInt32(UInt16.max)
        else { return }
        entry.member.metadata = metadata
        // Increment the upper 16 bits, so that a refutation without metadata cannot replace this record.
        entry.member.incarnation = (entry.member.incarnation >> 16 + 1) << 16
        hasNewMetadata = true
        table.set(entry, at: now)
        announce(at: now)
    }

    /// Handles a member's report of this node's source address, which may differ from the advertised ones.
    mutating func wasSeen(at address: PeerAddress, by witness: PeerID, _ now: MonotonicInstant) {
        guard !own.metadata.isReached(at: address), observations.record(address, by: witness, at: now) else { return }
        outbox.effects.append(.notice(.advertisedAddressDiffers(seenAt: address)))
        setFlag(.addressMismatch, true, at: now)
    }
}

/// The lifecycle state of this process as a member; it never goes back.
enum LifecycleState: Hashable, Sendable, Comparable {
    /// Before `.join`.
    case waiting
    case running
    /// The node has announced its leave and still answers.
    case leaving
    /// The node sends nothing more.
    case left
}

/// Tracks reports that peers see this node at an address that it does not advertise.
///
/// One witness may be behind its own NAT, so a notice takes two.
struct AddressObservations: Hashable, Sendable {
    private var address: PeerAddress?
    private var witness: PeerID?
    private var quietUntil: MonotonicInstant?

    /// The minimum time between two notices.
    static let noticeInterval: Duration = .seconds(600)

    /// Records a report, and returns whether a second member has now seen the same address and a notice is due.
    mutating func record(_ seen: PeerAddress, by member: PeerID, at now: MonotonicInstant) -> Bool {
        if let quietUntil, now < quietUntil { return false }
        guard address == seen, let witness, witness != member else {
            address = seen
            witness = member
            return false
        }
        quietUntil = now + Self.noticeInterval
        return true
    }
}

/// Schedules the membership snapshots for a rejoin: after each relevant change, with a rate limit.
struct PersistSchedule: Hashable, Sendable {
    private(set) var dueAt: MonotonicInstant?
    /// The earliest time of the next snapshot.
    private(set) var allowedAt: MonotonicInstant

    init(at now: MonotonicInstant) { allowedAt = now }

    /// Schedules a snapshot if the change affects its content.
    mutating func changed(_ kind: MemberChange.Kind, at now: MonotonicInstant) {
        guard kind == .joined || kind == .restarted || kind == .updated || kind == .left, dueAt == nil else { return }
        dueAt = max(now, allowedAt)
    }

    /// Records a snapshot; the next one comes after `interval` at the earliest.
    mutating func taken(at now: MonotonicInstant, interval: Duration) {
        dueAt = nil
        allowedAt = now + interval
    }
}
