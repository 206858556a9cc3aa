package import ClusterModel

/// The membership protocol of one node: SWIM with Lifeguard's refinements, as a state machine.
///
/// Pass each event with the current time and perform the effects in order. Start with `.join`, even without seeds.
///
/// At most one wake is outstanding. An event that arrives more than T/4 after the wake means that this process was
/// paused or overloaded: running probes are discarded and suspicions are extended. Equal events, times and random seeds
/// give equal effects. `Protocol.md` describes the messages, states and invariants.
package struct Membership: Sendable {
    /// The maximum size of a user record that any member accepts, in bytes.
    package static let userRecordBytesMax = 1_000
    /// The size of the origin, boot ID and sequence number before a user record.
    static let userRecordHeaderBytes = 20
    /// The maximum size of a direct record that any member accepts, in bytes.
    static let directRecordBytesMax = 1_400

    /// This node's own record, the member table and the outbox.
    var local: LocalNode
    var detector = FailureDetector()
    var antiEntropy = AntiEntropy()
    var joining: JoinSchedule
    var identityConflict: IdentityConflict
    var schedule: ProbeSchedule

    var nextRoundAt: MonotonicInstant?
    /// The end of `GossipConfiguration.seedTimeout`.
    let seedDeadline: MonotonicInstant
    private var leaveAt: MonotonicInstant?
    /// The time until which this node's load has the `stalled` flag.
    private var stalledUntil: MonotonicInstant?
    /// The duration of that flag, in periods; by then the node's probes have been answered again.
    private static let stalledPeriods = 5
    /// The time of the outstanding wake.
    private var armedAt: MonotonicInstant?

    /// Creates a node that has not joined yet.
    ///
    /// `id` is stable across restarts, and `bootID` increases with each. `metadata` must encode to at most 320 bytes.
    /// The `remembered` members of the last run are contacted while this node is alone; those of a `sharedTable` are
    /// known at once.
    package init(
        configuration: GossipConfiguration, id: PeerID, bootID: UInt64, metadata: MemberMetadata,
        remembered: [MemberSnapshot] = [], sharedTable: SharedMemberTable? = nil, random: SplitMix64,
        now: MonotonicInstant
    ) throws(GossipConfigurationError) {
        if let validationError = configuration.validationError { throw validationError }
        try metadata.validate()
        local = LocalNode(
            configuration: configuration, id: id, bootID: bootID, metadata: metadata,
            table: sharedTable?.table ?? MemberTable(at: now), random: random, at: now)
        schedule = ProbeSchedule(period: configuration.period, wallClockOffset: configuration.wallClockOffset, id: id)
        joining = JoinSchedule(remembered: remembered, own: id)
        seedDeadline = now + configuration.seedTimeout
        identityConflict = IdentityConflict(startedAt: now)
    }

    // MARK: View

    /// This node's own member record.
    package var own: Member { local.own }

    /// All known members, including this node, sorted by ID.
    ///
    /// Dead and departed ones stay for `tombstoneTTL`.
    package var members: [Member] { local.table.members }

    /// `members` without those that left the cluster more than `age` ago; dead members are kept.
    package func members(leftWithin age: Duration, at now: MonotonicInstant) -> [Member] {
        members.filter { $0.state != .left || local.table[$0.id]?.downSince.map { now - $0 <= age } != false }
    }

    package func member(_ id: PeerID) -> Member? {
        local.table[id]?.member
    }

    /// Members that are alive or suspect, this node included.
    package var upCount: Int { local.table.up.count }

    /// Whether any member is suspect.
    package var hasSuspects: Bool { local.table.accused.contains { local.table.suspicions[$0]?.isPublic == true } }

    /// A hash that is equal at two nodes if the same members are up with the same boot IDs and incarnations.
    package var stateHash: UInt64 { local.table.stateHash }

    /// The local health score from 0 (healthy) to 7.
    ///
    /// It lengthens the timeouts of a node that may be slow or cut off.
    package var localHealthScore: Int { detector.prober.health.score }

    /// The maximum size of a record for `.publish` with this `packetLimit`, in bytes.
    package var publishBytesMax: Int { local.publishBytesMax }

    /// The maximum size of a record for `.sendDirect`, in bytes.
    package var directBytesMax: Int { local.directBytesMax }

    package var counters: GossipCounters { local.outbox.counters }

    /// All counters, including the bytes of piggybacked and pushed broadcasts.
    package var report: GossipCounters { local.outbox.report }

    // MARK: Events

    package mutating func handle(_ event: Event, at now: MonotonicInstant) -> [Effect] {
        local.outbox.effects.removeAll(keepingCapacity: true)
        guard local.stage != .left else {
            switch event {
            case .exchangeRequested(let token, _): return [.answerExchange(token: token, nil)]
            // A node that has relinquished its identity has nothing to announce.
            case .leave: return [.leaveFinished]
            default: return []
            }
        }
        detectPause(at: now)
        switch event {
        case .join(let seeds): join(seeds, at: now)
        case .seedsResolved(let addresses): seedsResolved(addresses, at: now)
        case .datagram(let bytes, let source, let sender, let boot):
            receive(bytes, from: Origin(id: sender, bootID: boot, source: source), at: now)
        case .timer:
            armedAt = nil
            runDue(at: now)
        case .sendFailed(let address):
            local.outbox.counters.dropped.sendsFailed += 1
            detector.prober.hurry(to: address, in: local.table)
            detector.advanceProbes(at: now, as: &local)
        case .connectFinished(let token, let outcome):
            if let peer = detector.connectFinished(token, outcome, at: now, as: &local) {
                antiEntropy.exchange(with: peer, at: now, as: &local)
            }
        case .exchangeAnswered(let id, let bytes): exchangeAnswered(id, bytes, at: now)
        case .exchangeFailed(let id): exchangeFailed(antiEntropy.end(id), at: now)
        case .exchangeRequested(let token, let bytes): exchangeRequested(token, bytes, at: now)
        case .loadChanged(let load): local.changeLoad(load, at: now)
        case .cacheSummaryChanged(let cacheSummary): local.updateCacheSummary(cacheSummary)
        case .mapRootChanged(let root): local.mapRoots.change(to: root, at: now)
        case .draining(let draining): local.setFlag(.draining, draining, at: now)
        case .metadataChanged(let metadata): local.changeMetadata(metadata, at: now)
        case .wallClockRead(let offset): schedule.wallClockRead(offset: offset, id: local.id)
        case .publish(let bytes, let isUrgent): local.publish(bytes, isUrgent: isUrgent, at: now)
        case .sendDirect(let bytes, let peer): local.sendDirect(bytes, to: peer)
        case .bootIDAdvanced(let boot): bootIDAdvanced(boot, at: now)
        case .leave: leave(at: now)
        }
        arm(at: now)
        return local.outbox.effects
    }

    private mutating func detectPause(at now: MonotonicInstant) {
        guard let armed = armedAt, now - armed > local.configuration.period / 4 else { return }
        let late = now - armed
        armedAt = nil
        local.outbox.effects.append(.notice(.eventLoopStalled(late)))
        detector.prober.health.wasLate()
        local.outbox.counters.stalls += 1
        stalledUntil = now + local.configuration.period * Self.stalledPeriods
        local.setFlag(.stalled, true, at: now)
        detector.compensatePause(for: late, at: now, as: &local)
    }

    private mutating func runDue(at now: MonotonicInstant) {
        guard local.stage != .waiting else { return }
        if let due = leaveAt, due <= now {
            local.enter(.left)
            local.outbox.effects.append(.leaveFinished)
            return
        }
        if let due = stalledUntil, due <= now {
            stalledUntil = nil
            local.setFlag(.stalled, false, at: now)
        }
        detector.advanceProbes(at: now, as: &local)
        detector.prober.expireRelayed(at: now, as: &local)
        detector.processSuspicions(at: now, as: &local)
        if let due = nextRoundAt, due <= now { startRound(at: now) }
        if local.stage == .running { contactSeeds(at: now) }
        if let due = local.outbox.nextPushAt, due <= now { local.push(at: now) }
        if let due = local.snapshots.dueAt, due <= now { local.persist(at: now) }
    }

    mutating func startRound(at now: MonotonicInstant) {
        let round = schedule.round(at: now)
        // Local health also stretches the period, so that a slow node does less work.
        nextRoundAt = schedule.start(ofRound: round + Int64(detector.prober.health.multiplier))
        guard local.stage == .running else { return }
        for purpose in antiEntropy.expired(at: now) { exchangeFailed(purpose, at: now) }
        let tombstoneTTL = local.configuration.tombstoneTTL.nanoseconds
        local.table.expireTombstones(
            before: MonotonicInstant(nanoseconds: now.nanoseconds &- tombstoneTTL), at: now)
        detector.prober.startRound(round, at: now, as: &local)
        if local.ownLoad.flags.contains(.udpBlocked), round % 2 == 0, let peer = local.randomLiveMembers(1).first {
            // Without UDP, updates arrive only through state exchanges.
            antiEntropy.exchange(with: peer, at: now, as: &local)
        }
    }

    private mutating func leave(at now: MonotonicInstant) {
        switch local.stage {
        case .waiting:
            local.enter(.left)
            local.outbox.effects.append(.leaveFinished)
        case .running:
            local.announceLeave(at: now)
            detector.prober.endOwn()
            // One period is enough for the pushes and for one ack that carries the leave.
            leaveAt = local.table.up.isEmpty ? now : now + local.configuration.period
        case .leaving, .left: return
        }
    }

    /// Requests a wake at the earliest time at which something is due.
    private mutating func arm(at now: MonotonicInstant) {
        guard local.stage == .running || local.stage == .leaving else { return }
        var soonest = nextRoundAt
        func consider(_ instant: MonotonicInstant?) {
            guard let instant else { return }
            soonest = soonest.map { min($0, instant) } ?? instant
        }
        consider(local.outbox.nextPushAt)
        consider(local.snapshots.dueAt)
        consider(leaveAt)
        consider(detector.prober.nextAt(period: local.configuration.period))
        // A leaving node skips these deadlines in `runDue`, so waking for them would loop forever.
        if local.stage == .running {
            consider(detector.nextSuspicionDeadline)
            consider(joining.nextAt)
        }
        guard let soonest, soonest != armedAt else { return }
        // An overdue deadline is moved to now, so that only further delay counts as a pause.
        let due = max(soonest, now)
        armedAt = due
        local.outbox.effects.append(.wake(at: due))
    }
}
