internal import ClusterModel

/// This node as a member among others: its own record, the table that it keeps, and what it says of itself.
///
/// The rules of probing, accusing and joining change the table and speak through it.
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
    /// The metadata changed after the others met this boot.
    private var hasNewMetadata = false
    /// Grows with each change of this node's holdings.
    var cacheSummaryVersion: UInt32 = 0

    /// `table` may know other members already; this node is added to it.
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
        var load = LoadRecord()
        load.slots = metadata.slots
        load.sequence = 1
        self.table.set(
            MemberTable.Entry(
                member: Member(id: id, bootID: bootID, incarnation: 0, state: .alive, metadata: metadata, load: load)),
            at: now)
    }

    /// This node as others should see it.
    var own: Member {
        table[id]?.member
            ?? Member(
                id: id, bootID: bootID, incarnation: 0, state: .left,
                metadata: MemberMetadata(name: "", address: PeerAddress(host: "", port: 0)), load: LoadRecord())
    }

    var ownLoad: LoadRecord { table.load(of: id) ?? LoadRecord() }
    var ownIncarnation: UInt32 { table.incarnation(of: id) ?? 0 }

    // MARK: Life

    mutating func enter(_ next: LifecycleState) {
        precondition(next > stage, "\(id) goes from \(stage) to \(next); a stage never comes back")
        stage = next
    }

    /// Goes on under a higher boot id, as if it had restarted; says whether it did.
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

    /// Says good-bye to all, and has the members written down for the next start.
    mutating func announceLeave(at now: MonotonicInstant) {
        guard var entry = table[id] else { return }
        enter(.leaving)
        entry.member.state = .left
        table.set(entry, at: now)
        persist(at: now)
        outbox.gossip(.claim(leaveClaim), as: .status(id), at: now)
    }

    /// Tells all a higher incarnation than the one that somebody speaks of.
    mutating func raiseIncarnation(above incarnation: UInt32, at now: MonotonicInstant) {
        // At the end of the numbers only a new boot helps; 4 billion refutations are no honest history.
        guard stage == .running, incarnation < .max, var entry = table[id] else { return }
        entry.member.incarnation = incarnation + 1
        table.set(entry, at: now)
        announce(isRefuting: incarnation >> 16 == (incarnation + 1) >> 16, at: now)
    }

    /// Tells all that this node is alive, in short if they know the rest.
    mutating func announce(isRefuting: Bool = false, at now: MonotonicInstant) {
        guard stage == .running else { return }
        // The others know the metadata unless it changed after they met this boot.
        let alive = AliveRecord(own)
        outbox.gossip(
            hasNewMetadata || isRefuting == false ? .alive(alive) : alive.refutation, as: .status(id), at: now)
    }

    /// Whether another process wrote this under this node's very boot id: what only a copied machine does.
    ///
    /// An older record of this process has a lower incarnation.
    func isFromClone(_ alive: AliveRecord) -> Bool {
        alive.bootID == bootID && alive.incarnation >= own.incarnation
            && !own.metadata.isReached(at: alive.metadata.address)
    }

    // MARK: Reports

    /// Tells the shell what became of a member.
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

    /// Has the members written down for a rejoin.
    mutating func persist(at now: MonotonicInstant) {
        snapshots.taken(at: now, interval: configuration.persistInterval)
        // The up first; then the dead, which may come back. The departed said good-bye.
        let others = table.members.filter { $0.id != id }
        let kept = others.filter(\.isUp) + others.filter { $0.state == .dead }
        outbox.effects.append(
            .persist(
                kept.prefix(JoinSchedule.rememberedMax).map {
                    MemberSnapshot(id: $0.id, name: $0.name, address: $0.address)
                }))
    }

    // MARK: Load, holdings and metadata

    /// Takes the shell's record, with the flags that the membership sets itself.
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
        // A change of class is pushed at once, at most once per period; draining always.
        let isPushed =
            next.loadClass != before.loadClass && (now >= loadPushAllowedAt || next.isDraining != before.isDraining)
        if isPushed { loadPushAllowedAt = now + configuration.period }
        outbox.gossip(.load(id, bootID: bootID, next, age: .zero), as: .load(id), pushing: isPushed, at: now)
    }

    mutating func updateCacheSummary(_ cacheSummary: CacheSummary) {
        guard cacheSummary != own.cacheSummary else { return }
        cacheSummaryVersion += 1
        table.updateCacheSummary(cacheSummary, of: id)
    }

    mutating func changeMetadata(_ metadata: MemberMetadata, at now: MonotonicInstant) {
        // Others would refuse it; the caller validated its first metadata by the initialiser.
        do throws(GossipConfigurationError) { try metadata.validate() } catch { return }
        guard var entry = table[id], entry.member.metadata != metadata, stage != .leaving,
            // Behind the last step there is none that others would take for newer.
            entry.member.incarnation >> 16 < UInt32(UInt16.max)
        else { return }
        entry.member.metadata = metadata
        // A step in the upper half: a short refutation cannot stand for this record.
        entry.member.incarnation = (entry.member.incarnation >> 16 + 1) << 16
        hasNewMetadata = true
        table.set(entry, at: now)
        announce(at: now)
    }

    /// A member saw this node's datagrams come from an address that this node may not advertise.
    mutating func wasSeen(at address: PeerAddress, by witness: PeerID, _ now: MonotonicInstant) {
        guard !own.metadata.isReached(at: address), observations.record(address, by: witness, at: now) else { return }
        outbox.effects.append(.notice(.advertisedAddressDiffers(seenAt: address)))
        setFlag(.addressMismatch, true, at: now)
    }
}

/// How far this process has come as a member; it never goes back.
enum LifecycleState: Int, Hashable, Sendable, Comparable {
    /// Before `.join`.
    case waiting
    case running
    /// It has said good-bye and still answers.
    case leaving
    /// It says nothing more.
    case left

    static func < (left: LifecycleState, right: LifecycleState) -> Bool { left.rawValue < right.rawValue }
}

/// Where members say they see this node, when that is no address that it advertises.
///
/// One witness may sit behind a translator of its own; two make a notice.
struct AddressObservations: Hashable, Sendable {
    private var address: PeerAddress?
    private var witness: PeerID?
    private var quietUntil: MonotonicInstant?

    /// Least time between two notices.
    static let quiet: Duration = .seconds(600)

    /// Whether a second member saw this node at the same address, and nothing was said of it lately.
    mutating func record(_ seen: PeerAddress, by member: PeerID, at now: MonotonicInstant) -> Bool {
        if let quietUntil, now < quietUntil { return false }
        guard address == seen, let witness, witness != member else {
            address = seen
            witness = member
            return false
        }
        quietUntil = now + Self.quiet
        return true
    }
}

/// When the members are written down for a rejoin: after each change that matters there, but not too often.
struct PersistSchedule: Hashable, Sendable {
    private(set) var dueAt: MonotonicInstant?
    /// Not before this instant.
    private(set) var allowedAt: MonotonicInstant

    init(at now: MonotonicInstant) { allowedAt = now }

    /// A member changed: a snapshot is due if it would look different.
    mutating func changed(_ kind: MemberChange.Kind, at now: MonotonicInstant) {
        guard kind == .joined || kind == .restarted || kind == .updated || kind == .left, dueAt == nil else { return }
        dueAt = max(now, allowedAt)
    }

    /// A snapshot was taken: the next one comes after `interval` at the earliest.
    mutating func taken(at now: MonotonicInstant, interval: Duration) {
        dueAt = nil
        allowedAt = now + interval
    }
}
