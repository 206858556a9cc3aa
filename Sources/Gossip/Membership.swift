package import ClusterModel

/// One node's part in the membership protocol: SWIM with Lifeguard's refinements, as a state machine.
///
/// Give each event with the present time and carry out the effects in order. Start with `.join`, also without seeds.
/// One wake is outstanding at most; an event that arrives more than T/4 behind the wake means that this process was
/// stopped or overloaded: probes under way are void and suspicions get the time back. Equal events, times and random
/// seeds give equal effects. `Protocol.md` has the messages, states and invariants.
package struct Membership: Sendable {
    /// Longest user record, in bytes, that any member accepts.
    package static let userRecordBytesMax = 1_000
    /// Origin, boot id and number in front of a user record.
    static let userRecordHeaderBytes = 20
    /// Longest direct record, in bytes, that any member accepts: it fills a datagram of 1,400.
    static let directRecordBytesMax = 1_400

    /// This node's own record, the table of all members, and what leaves this node.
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
    /// Until when this node says that its loop was late.
    private var stalledUntil: MonotonicInstant?
    /// So long it says so, in periods: its probes have been answered again by then.
    private static let stalledPeriods = 5
    /// When the outstanding wake is due.
    private var armedAt: MonotonicInstant?

    /// Makes a node that knows itself alone.
    ///
    /// `id` is stable over restarts. `bootID` is higher at every start of the same node. `metadata` takes at most 320
    /// bytes encoded. The `remembered` members of the last run are asked while this node is alone; those of a `census` are
    /// known at once.
    package init(
        configuration: GossipConfiguration, id: PeerID, bootID: UInt64, metadata: MemberMetadata,
        remembered: [MemberSnapshot] = [], sharedTable: SharedMemberTable? = nil, random: SplitMix64, now: MonotonicInstant
    ) throws(GossipConfigurationError) {
        if let fault = configuration.fault { throw fault }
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

    /// This node as others should see it.
    package var own: Member { local.own }

    /// All known members, this node included, sorted by id; the dead and departed for `tombstoneLifetime`.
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

    /// Whether any member is suspect here.
    package var hasSuspects: Bool { local.table.accused.contains { local.table.suspicions[$0]?.isPublic == true } }

    /// Equal at two nodes when they know the same members as up, with boots and incarnations.
    package var stateHash: UInt64 { local.table.stateHash }

    /// 0 well … 7: how much this node stretches its waits because it may itself be slow or cut off.
    package var localHealthScore: Int { detector.prober.health.score }

    /// Longest record that `.publish` takes with this `packetLimit`, in bytes.
    package var publishBytesMax: Int { local.publishBytesMax }

    /// Longest record that `.sendDirect` takes, in bytes.
    package var directBytesMax: Int { local.directBytesMax }

    package var counters: GossipCounters { local.outbox.counters }

    /// All counters, those of the news that ride and are pushed included.
    package var report: GossipCounters { local.outbox.report }

    // MARK: Events

    package mutating func handle(_ event: Event, at now: MonotonicInstant) -> [Effect] {
        local.outbox.effects.removeAll(keepingCapacity: true)
        guard local.stage != .left else {
            switch event {
            case .exchangeRequested(let token, _): return [.answerExchange(token: token, nil)]
            // Who gave up its identity has nobody to tell.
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
        // Local health stretches the period too, so that a slow node asks less of itself.
        nextRoundAt = schedule.start(ofRound: round + Int64(detector.prober.health.multiplier))
        guard local.stage == .running else { return }
        for purpose in antiEntropy.expired(at: now) { exchangeFailed(purpose, at: now) }
        let tombstoneTTL = local.configuration.tombstoneTTL.nanoseconds
        local.table.expireTombstones(
            before: MonotonicInstant(nanoseconds: now.nanoseconds &- tombstoneTTL), at: now)
        detector.prober.startRound(round, at: now, as: &local)
        if local.ownLoad.flags.contains(.udpBlocked), round % 2 == 0, let peer = local.randomLiveMembers(1).first {
            // Streams are what it has: they bring the news that datagrams would.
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
            // Long enough for the pushes and for a probe to be answered with the news.
            leaveAt = local.table.up.isEmpty ? now : now + local.configuration.period
        case .leaving, .left: return
        }
    }

    /// Asks for a wake at the earliest instant at which something is due.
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
        // A node that leaves judges nobody: what `runDue` passes over must not wake it, or it wakes for ever.
        if local.stage == .running {
            consider(detector.nextSuspicionDeadline)
            consider(joining.nextAt)
        }
        guard let soonest, soonest != armedAt else { return }
        // What is overdue already is due now: only time lost from here on counts as late.
        let due = max(soonest, now)
        armedAt = due
        local.outbox.effects.append(.wake(at: due))
    }
}
