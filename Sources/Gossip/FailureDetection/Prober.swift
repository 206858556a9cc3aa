internal import ClusterModel

/// Runs this node's own and relayed probes, from the first ping to the last answer.
///
/// It reports failed probes; `FailureDetector` decides what they mean.
struct Prober: Sendable {
    /// The probes in progress, oldest first.
    private(set) var probes: [Probe] = []
    private(set) var relayed = RelayedProbes()
    var health = LocalHealth()
    /// Members that answered only over TCP; they are probed again in the next round.
    var followUps: [PeerID] = []
    /// The number of consecutive own probes that were answered only over TCP.
    private(set) var ownStreamOnly = 0

    /// The number of pings to dead members per period, in the whole cluster.
    private static let deadPingsPerPeriod = 2
    /// The maximum number of follow-up probes per period.
    private static let followUpsMax = 4
    /// After this many consecutive TCP-only answers, this node assumes that its UDP is blocked.
    private static let streamOnlyMax = 3
    private static let streamOnlyMaxCount: UInt8 = 100

    // MARK: Starting probes

    /// Probes this round's targets, the follow-ups, and occasionally a dead member.
    mutating func startRound(_ round: Int64, at now: MonotonicInstant, as local: inout LocalNode) {
        // Dead members probe nobody, so after a mass failure the others probe more until the table is correct.
        let suspects = local.table.accused.count
        let turns = suspects >= 2 && suspects * 16 >= local.table.up.count ? 3 : 1
        for turn in 0..<turns {
            guard
                let target = ProbeSchedule.target(
                    inRound: round &+ Int64(turn) &* 7, among: local.table.up, own: local.id)
            else { break }
            if local.table.suspicions[target]?.isPublic == true, turn > 0 { continue }
            start(of: target, for: .scheduled, at: now, as: &local)
        }
        for id in followUps.prefix(Self.followUpsMax) { start(of: id, for: .scheduled, at: now, as: &local) }
        followUps.removeAll()
        pingRandomDeadMember(as: &local)
    }

    /// Pings a dead member now and then, so that one ack reveals a healed partition.
    private func pingRandomDeadMember(as local: inout LocalNode) {
        let dead = local.table.dead
        guard !dead.isEmpty, Int(local.random.next() >> 33) % local.table.up.count < Self.deadPingsPerPeriod else {
            return
        }
        let id = dead[Int(local.random.next() >> 33) % dead.count]
        guard let entry = local.table[id] else { return }
        local.sendPing(to: entry, number: local.nextNumber())
    }

    /// Probes a member that is up.
    ///
    /// A probe that is not scheduled is merged with a running one that is not scheduled either.
    mutating func start(
        of id: PeerID, for purpose: Probe.Purpose, requester: PeerID? = nil, at now: MonotonicInstant,
        as local: inout LocalNode
    ) {
        precondition(id != local.id, "\(id) probes itself")
        guard let entry = local.table[id], entry.member.isUp else { return }
        if purpose != .scheduled, let index = probes.firstIndex(where: { $0.subject == id && $0.purpose != .scheduled })
        {
            if let requester, probes[index].requesters.count < Probe.requestersMax {
                probes[index].requesters.append(requester)
            }
            return
        }
        var probe = Probe(
            number: local.nextNumber(), subject: id, bootID: entry.member.bootID, purpose: purpose, startedAt: now,
            multiplier: purpose == .scheduled ? health.multiplier : 1)
        if let requester { probe.requesters.append(requester) }
        local.outbox.counters.probes += 1
        probes.append(probe)
        local.sendPing(to: entry, number: probe.number)
        if purpose == .confirmation || purpose == .final { connect(probe, entry, as: &local) }
    }

    /// Attaches a peer's verdict to the running probe of a member; it is accepted if the probe fails.
    mutating func expect(_ verdict: MemberClaim, on entry: MemberTable.Entry, as local: inout LocalNode) {
        guard let index = probes.firstIndex(where: { $0.subject == entry.member.id && $0.purpose != .scheduled }) else {
            return
        }
        // Otherwise one lost SYN would get a stalled member declared dead.
        if probes[index].verdict == nil, probes[index].purpose == .challenge, probes[index].stage == .direct {
            connect(probes[index], entry, as: &local)
        }
        probes[index].verdict = verdict
    }

    private func connect(_ probe: Probe, _ entry: MemberTable.Entry, as local: inout LocalNode) {
        let share = ProbeTiming.failed - (probe.stage == .moreRelayed ? ProbeTiming.moreRelays : 0)
        local.outbox.effects.append(
            .connect(
                token: UInt64(probe.number), to: entry.address, peer: entry.member.id,
                within: local.configuration.period * (share * Double(probe.multiplier))))
    }

    // MARK: Advancing probes

    /// Advances the probes from `index` on until one fails, and removes and returns that one.
    mutating func nextFailure(
        from index: inout Int, at now: MonotonicInstant, as local: inout LocalNode
    ) -> (probe: Probe, subject: MemberTable.Entry)? {
        while index < probes.count {
            guard probes[index].nextAt(period: local.configuration.period) <= now else {
                index += 1
                continue
            }
            guard let entry = local.table[probes[index].subject], entry.member.isUp,
                entry.member.bootID == probes[index].bootID
            else {
                probes.remove(at: index)
                continue
            }
            switch probes[index].stage {
            case .direct: escalate(index, to: .relayed, relays: ProbeTiming.relaysFirst, entry: entry, as: &local)
            case .relayed where probes[index].evidence == .refused: return (probes.remove(at: index), entry)
            case .relayed:
                escalate(index, to: .moreRelayed, relays: ProbeTiming.relaysSecond, entry: entry, as: &local)
                // Connect again in case the SYN was lost: the kernel retransmits it only after a second.
                if probes[index].evidence == .noAnswer { connect(probes[index], entry, as: &local) }
            case .moreRelayed: return (probes.remove(at: index), entry)
            }
        }
        return nil
    }

    private mutating func escalate(
        _ index: Int, to stage: Probe.Stage, relays count: Int, entry: MemberTable.Entry, as local: inout LocalNode
    ) {
        var probe = probes[index]
        precondition(probe.stage < stage, "the probe of \(probe.subject) goes from \(probe.stage) to \(stage)")
        probe.stage = stage
        probe.isHurried = false
        let subject = probe.subject
        let relays = local.randomLiveMembers(count, excluding: probe.relays + [subject])
        probe.relays += relays
        probes[index] = probe
        // Another of its addresses may work when the first does not.
        local.sendPing(to: entry, number: probe.number, attempt: stage == .relayed ? 1 : 2)
        for relay in relays {
            guard let address = local.table[relay]?.address else { continue }
            local.outbox.send(
                [.indirectProbe(number: probe.number, subject: subject)] + local.padding, to: address)
        }
    }

    /// Skips the wait of probes to an address for which the kernel refused a datagram.
    mutating func hurry(to address: PeerAddress, in table: MemberTable) {
        for index in probes.indices where table[probes[index].subject]?.member.metadata.isReached(at: address) == true {
            if probes[index].stage != .moreRelayed { probes[index].isHurried = true }
        }
    }

    /// The time at which the next own probe advances or a relayed one expires.
    func nextAt(period: Duration) -> MonotonicInstant? {
        var soonest: MonotonicInstant?
        for probe in probes {
            let due = probe.nextAt(period: period)
            soonest = soonest.map { min($0, due) } ?? due
        }
        for probe in relayed.active { soonest = soonest.map { min($0, probe.deadline) } ?? probe.deadline }
        return soonest
    }

    /// Drops the probes of a member that has shown a new sign of life or is down, so that they cannot accuse it.
    mutating func forget(_ subject: PeerID) { probes.removeAll { $0.subject == subject } }

    /// Drops this node's own probes without accusing anyone.
    mutating func endOwn() { probes.removeAll() }

    /// Drops own and relayed probes after a pause of this process, when acks may be unread in the socket.
    mutating func endAll() {
        probes.removeAll()
        relayed.endAll()
    }

    // MARK: Answers

    /// Ends the probe that an ack belongs to and notifies its requesters.
    ///
    /// Returns false if no probe of this boot ID matches.
    mutating func answered(
        _ number: UInt32, by id: PeerID, bootID: UInt64, incarnation: UInt32, as local: inout LocalNode
    ) -> Bool {
        guard let index = probes.firstIndex(where: { $0.number == number && $0.subject == id }) else { return false }
        let probe = probes.remove(at: index)
        guard probe.bootID == bootID else { return false }
        health.probeSucceeded()
        for requester in probe.requesters {
            guard let address = local.table[requester]?.address else { continue }
            local.outbox.send([.clear(subject: id, bootID: bootID, incarnation: incarnation)], to: address)
        }
        return true
    }

    /// Returns the subject of the probe with this number if `relay` was asked to relay it.
    func subject(of number: UInt32, relayedBy relay: PeerID) -> PeerID? {
        probes.first { $0.number == number && $0.relays.contains(relay) }?.subject
    }

    /// Counts a nack: the relay is reachable but did not reach the subject.
    mutating func nackReceived(_ number: UInt32) {
        guard let index = probes.firstIndex(where: { $0.number == number }) else { return }
        probes[index].nacks += 1
    }

    /// The effect of a TCP probe's result on its probe.
    enum Connection {
        /// The probe continues, or no longer exists.
        case undecided
        case failed(Probe, MemberTable.Entry)
        /// The process answered, so only UDP is blocked.
        case answered(Probe, incarnation: UInt32)
        /// A process with another boot ID answered, so the table is outdated.
        case otherBoot(PeerID)
    }

    mutating func connectFinished(
        _ token: UInt64, _ outcome: TCPProbeResult, at now: MonotonicInstant, as local: inout LocalNode
    ) -> Connection {
        guard let index = probes.firstIndex(where: { UInt64($0.number) == token }) else { return .undecided }
        let probe = probes[index]
        switch outcome {
        case .silent, .unreachable: return .undecided
        case .accepted:
            probes[index].evidence = .accepted
            return .undecided
        case .answered(probe.subject, let boot):
            guard boot == probe.bootID else {
                probes.remove(at: index)
                return .otherBoot(probe.subject)
            }
            guard let entry = local.table[probe.subject] else { return .undecided }
            local.outbox.counters.probesByStream += 1
            answeredByStream(probe.subject, at: now, as: &local)
            return .answered(probe, incarnation: entry.member.incarnation)
        case .refused, .answered:
            // If another node has the address now, the member itself is gone.
            probes[index].evidence = .refused
            guard probe.stage == .moreRelayed, let entry = local.table[probe.subject] else { return .undecided }
            return .failed(probes.remove(at: index), entry)
        }
    }

    private mutating func answeredByStream(_ id: PeerID, at now: MonotonicInstant, as local: inout LocalNode) {
        var count: UInt8 = 0
        local.table.update(id) {
            $0.streamOnly = min(Self.streamOnlyMaxCount, $0.streamOnly + 1)
            count = $0.streamOnly
        }
        if count >= 2 { local.setCondition(.udpBlocked, of: id) } else { followUps.append(id) }
        ownStreamOnly += 1
        guard ownStreamOnly >= Self.streamOnlyMax, !local.own.load.flags.contains(.udpBlocked) else { return }
        local.setFlag(.udpBlocked, true, at: now)
        local.outbox.effects.append(.notice(.datagramsBlocked))
    }

    /// Clears the UDP-blocked state, because a datagram was answered.
    mutating func datagramAnswered(at now: MonotonicInstant, as local: inout LocalNode) {
        guard ownStreamOnly > 0 else { return }
        ownStreamOnly = 0
        if local.ownLoad.flags.contains(.udpBlocked) { local.setFlag(.udpBlocked, false, at: now) }
    }

    // MARK: Relaying

    /// Pings `subject` for the member at `requester`, or sends a nack at once.
    mutating func relay(
        _ number: UInt32, subject: PeerID, for requester: PeerAddress, at now: MonotonicInstant,
        as local: inout LocalNode
    ) {
        guard subject != local.id, !relayed.isFull, let entry = local.table[subject] else {
            if relayed.isFull { local.outbox.counters.dropped.relays += 1 }
            local.outbox.send([.nack(number: number)], to: requester)
            return
        }
        let own = local.nextNumber()
        relayed.begin(
            RelayedProbe(
                number: own, subject: subject, requestNumber: number, requester: requester,
                deadline: now + local.configuration.period * ProbeTiming.relayTimeout))
        local.outbox.send([.ping(local.payload(own))], to: entry.address)
    }

    /// Sends a vouch to the requester if this ack belongs to a relayed probe.
    mutating func relayAnswered(
        _ number: UInt32, by id: PeerID, bootID: UInt64, incarnation: UInt32, as local: inout LocalNode
    ) {
        guard let done = relayed.answered(number, by: id) else { return }
        local.outbox.send(
            [.vouch(number: done.requestNumber, bootID: bootID, incarnation: incarnation)], to: done.requester)
    }

    /// Sends nacks for the relayed probes that timed out.
    mutating func expireRelayed(at now: MonotonicInstant, as local: inout LocalNode) {
        for probe in relayed.expired(at: now) {
            local.outbox.send([.nack(number: probe.requestNumber)], to: probe.requester)
        }
    }
}

/// The local health score (Lifeguard §IV-A).
///
/// 0 is healthy; each point adds one to the multiplier of this node's timeouts.
struct LocalHealth: Hashable, Sendable {
    static let scoreMax = 7
    private(set) var score = 0

    /// The factor for this node's timeouts.
    var multiplier: Int { score + 1 }

    mutating func probeSucceeded() { score = max(0, score - 1) }
    /// Worsens the score after a probe without any nack, because this node may be the one that is cut off or slow.
    mutating func probeFailedWithoutNack() { score = min(Self.scoreMax, score + 1) }
    mutating func wasAccused() { score = min(Self.scoreMax, score + 1) }
    mutating func wasLate() { score = min(Self.scoreMax, score + 1) }
}
