internal import ClusterModel

/// Decides which members are suspect or dead, from failed probes and the reports of peers.
///
/// An accusation is private until a second accuser confirms it. One accuser gives the verdict, after a final probe.
struct FailureDetector: Sendable {
    var prober = Prober()
    /// The earliest time at which an accusation may need processing.
    private(set) var nextSuspicionDeadline: MonotonicInstant?

    /// The number of members that are asked at once to confirm an accusation.
    private static let confirmers = 5

    /// Begins, changes or ends the accusation of a member.
    mutating func setSuspicion(_ suspicion: Suspicion?, of id: PeerID, as local: inout LocalNode) {
        precondition(id != local.id, "\(id) accuses itself")
        local.table.setSuspicion(suspicion, of: id)
        guard let suspicion else { return }
        let due = suspicion.dueAt(local.configuration, membersUp: local.table.up.count)
        nextSuspicionDeadline = nextSuspicionDeadline.map { min($0, due) } ?? due
    }

    /// Handles a pause of this process: drops private accusations and extends public suspicions by `late`.
    mutating func compensatePause(for late: Duration, at now: MonotonicInstant, as local: inout LocalNode) {
        // Acks may be unread in the socket, so the running probes prove nothing.
        prober.endAll()
        for id in local.table.accused {
            guard var suspicion = local.table.suspicions[id], suspicion.isPublic else {
                setSuspicion(nil, of: id, as: &local)
                continue
            }
            suspicion.compensatePause(for: late, at: now)
            local.table.setSuspicion(suspicion, of: id)
        }
        nextSuspicionDeadline = local.table.accused.isEmpty ? nil : now
    }

    // MARK: Probes

    /// Advances the probes to their next stages and handles those that failed.
    mutating func advanceProbes(at now: MonotonicInstant, as local: inout LocalNode) {
        var index = 0
        while let failure = prober.nextFailure(from: &index, at: now, as: &local) {
            probeFailed(failure.probe, failure.subject, at: now, as: &local)
        }
    }

    private mutating func probeFailed(
        _ probe: Probe, _ entry: MemberTable.Entry, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        local.outbox.counters.probesFailed += 1
        // A nack or a TCP response shows that this node's own network works.
        if probe.nacks == 0, probe.evidence == .noAnswer, !probe.relays.isEmpty {
            prober.health.probeFailedWithoutNack()
        }
        if probe.purpose == .final, local.table.suspicions[probe.subject]?.isOwn == true {
            return finalProbeFailed(probe, entry, at: now, as: &local)
        }
        let accusation = Accusation(entry.member, evidence: probe.evidence)
        for requester in probe.requesters {
            guard let address = local.table[requester]?.address else { continue }
            local.outbox.send([.confirm(accusation)], to: address)
        }
        if let verdict = probe.verdict, verdict.incarnation >= entry.member.incarnation,
            max(probe.evidence, local.table.suspicions[probe.subject]?.evidence ?? .noAnswer) != .accepted
        {
            return markDown(entry, by: verdict, to: .dead, at: now, as: &local)
        }
        // A confirmer leaves the accusation to its requester.
        if probe.purpose != .confirmation { accuse(entry, evidence: probe.evidence, at: now, as: &local) }
    }

    /// Records a datagram from a member as a sign of life, and its source as a working address.
    mutating func recordContact(_ origin: Origin, at now: MonotonicInstant, as local: inout LocalNode) {
        guard let entry = local.table[origin.id], entry.member.bootID == origin.bootID else { return }
        local.table.update(origin.id) {
            $0.lastContact = now
            $0.streamOnly = 0
            if $0.member.metadata.isReached(at: origin.source), $0.address != origin.source {
                $0.addressIndex =
                    $0.member.metadata.alternatives.firstIndex(of: origin.source).map { UInt8($0 + 1) } ?? 0
            }
        }
        if entry.member.condition == .udpBlocked { local.setCondition(.well, of: origin.id) }
        if let suspicion = local.table.suspicions[origin.id], !suspicion.isPublic {
            local.outbox.counters.accusationsCleared += 1
            setSuspicion(nil, of: origin.id, as: &local)
        }
    }

    /// Handles the ack of a ping, which belongs to an own or a relayed probe.
    mutating func answered(
        _ number: UInt32, incarnation: UInt32, by origin: Origin, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        probeAnswered(
            number, by: origin.id, bootID: origin.bootID, incarnation: incarnation, at: now, as: &local)
        prober.relayAnswered(number, by: origin.id, bootID: origin.bootID, incarnation: incarnation, as: &local)
        prober.datagramAnswered(at: now, as: &local)
    }

    /// Handles a relay's report that it reached the subject of a probe.
    mutating func vouched(
        _ number: UInt32, bootID: UInt64, incarnation: UInt32, by relay: PeerID, at now: MonotonicInstant,
        as local: inout LocalNode
    ) {
        guard let subject = prober.subject(of: number, relayedBy: relay) else { return }
        local.outbox.counters.probesRelayed += 1
        probeAnswered(number, by: subject, bootID: bootID, incarnation: incarnation, at: now, as: &local)
    }

    /// Handles a direct or relayed answer to one of this node's probes.
    mutating func probeAnswered(
        _ number: UInt32, by id: PeerID, bootID: UInt64, incarnation: UInt32, at now: MonotonicInstant,
        as local: inout LocalNode
    ) {
        guard prober.answered(number, by: id, bootID: bootID, incarnation: incarnation, as: &local) else { return }
        handleAlive(id, bootID: bootID, incarnation: incarnation, at: now, as: &local)
    }

    /// Handles the result of a TCP probe.
    ///
    /// Returns a member whose table entry is outdated or that must refute, so that the caller exchanges states with it.
    mutating func connectFinished(
        _ token: UInt64, _ outcome: TCPProbeResult, at now: MonotonicInstant, as local: inout LocalNode
    ) -> PeerID? {
        switch prober.connectFinished(token, outcome, at: now, as: &local) {
        case .undecided: return nil
        case .otherBoot(let peer): return peer
        case .failed(let probe, let entry): probeFailed(probe, entry, at: now, as: &local)
        case .answered(let probe, let incarnation):
            probeAnswered(
                probe.number, by: probe.subject, bootID: probe.bootID, incarnation: incarnation, at: now, as: &local)
            // A member without UDP learns of a public suspicion, and refutes it, only in a state exchange.
            guard var suspicion = local.table.suspicions[probe.subject] else { return nil }
            suspicion.evidence = .accepted
            suspicion.startedAt = now
            setSuspicion(suspicion, of: probe.subject, as: &local)
            return probe.subject
        }
        return nil
    }

    // MARK: The accuser

    /// Accuses a member that a probe did not reach, or confirms an existing accusation.
    mutating func accuse(
        _ entry: MemberTable.Entry, evidence: Suspicion.Evidence, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        let id = entry.member.id
        let configuration = local.configuration
        var suspicion: Suspicion
        if let known = local.table.suspicions[id], known.incarnation == entry.member.incarnation {
            suspicion = known
            suspicion.confirm(by: local.id, evidence: evidence)
            if !known.isOwn {
                // The accuser's verdict is overdue or was lost, so this node takes over.
                let due = known.startedAt + configuration.period * (configuration.suspicionPeriodsMin * known.damping)
                suspicion.isOwn = known.evidence != .accepted && now >= due
                suspicion.finalProbeEndsAt = nil
            }
            guard suspicion.isOwn else { return setSuspicion(suspicion, of: id, as: &local) }
        } else {
            suspicion = Suspicion(
                incarnation: entry.member.incarnation, bootID: entry.member.bootID, accuser: local.id,
                evidence: evidence, isOwn: true, membersUp: local.table.up.count,
                damping: entry.returns.factor(at: now), at: now)
            local.outbox.counters.accusations += 1
        }
        requestConfirmations(&suspicion, about: entry.member, at: now, as: &local)
        setSuspicion(suspicion, of: id, as: &local)
        confirmed(id, at: now, as: &local)
    }

    /// Requests confirmations from the members after a position that all nodes derive alike.
    ///
    /// Each round asks different members.
    private func requestConfirmations(
        _ suspicion: inout Suspicion, about member: Member, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        suspicion.nextConfirmationAt = now + local.configuration.period * ProbeTiming.confirmationRetry
        let up = local.table.up
        let accusation = Accusation(member, evidence: suspicion.evidence)
        let start = Int(SplitMix64.mix(member.id.rawValue ^ UInt64(member.incarnation)) >> 33)
        var sent = 0
        for step in 0..<min(up.count, Self.confirmers + 2) where sent < Self.confirmers {
            let id = up[(start + suspicion.confirmersQueried + step) % up.count]
            guard id != local.id, id != member.id, let address = local.table[id]?.address else { continue }
            local.outbox.send([.accuse(accusation)], to: address)
            sent += 1
        }
        suspicion.confirmersQueried += Self.confirmers
    }

    /// Publishes the suspicion or gives the verdict if the accusation has enough confirmations.
    mutating func confirmed(_ id: PeerID, at now: MonotonicInstant, as local: inout LocalNode) {
        guard let suspicion = local.table.suspicions[id], suspicion.isOwn, let entry = local.table[id] else { return }
        if suspicion.isReadyToPublish { publish(suspicion, of: entry, at: now, as: &local) }
        if suspicion.evidence == .refused,
            suspicion.deadline(local.configuration, membersUp: local.table.up.count) <= now
        {
            declareDead(id, at: now, as: &local)
        }
    }

    private mutating func publish(
        _ before: Suspicion, of entry: MemberTable.Entry, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        var suspicion = before
        let isNew = !suspicion.isPublic
        suspicion.becomePublic(at: now)
        setSuspicion(suspicion, of: entry.member.id, as: &local)
        let claim = MemberClaim(
            kind: .suspect, subject: entry.member.id, bootID: entry.member.bootID,
            incarnation: entry.member.incarnation, accuser: local.id, evidence: suspicion.evidence,
            accusers: UInt8(clamping: suspicion.accusers.count))
        local.outbox.gossip(.claim(claim), as: .suspect(entry.member.id), at: now)
        guard isNew else { return }
        becameSuspect(entry, evidence: suspicion.evidence, at: now, as: &local)
        // Lifeguard's buddy system: the accused is notified first, so that it can refute.
        local.outbox.send([.claim(claim)], to: entry.address)
    }

    /// Marks a member as suspect once its suspicion is public.
    func becameSuspect(
        _ entry: MemberTable.Entry, evidence: Suspicion.Evidence, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        let member = local.table.suspect(entry, isStalled: evidence == .accepted, at: now)
        local.outbox.counters.suspicions += 1
        local.report(.suspected, member, at: now)
    }

    // MARK: The verdict

    /// Processes the accusations that are due: requests more confirmations, probes again or gives the verdict.
    mutating func processSuspicions(at now: MonotonicInstant, as local: inout LocalNode) {
        guard local.stage == .running, let due = nextSuspicionDeadline, due <= now else { return }
        let configuration = local.configuration
        for id in local.table.accused {
            guard var suspicion = local.table.suspicions[id],
                suspicion.dueAt(configuration, membersUp: local.table.up.count) <= now, let entry = local.table[id]
            else { continue }
            guard suspicion.isOwn else {
                // No verdict has arrived, so this node probes the member itself.
                suspicion.nextConfirmationAt = now + configuration.period * ProbeTiming.bystander
                setSuspicion(suspicion, of: id, as: &local)
                prober.start(of: id, for: .challenge, at: now, as: &local)
                continue
            }
            let deadline = suspicion.deadline(configuration, membersUp: local.table.up.count)
            // The verdict waits for the final probe, even if a late confirmation delayed that probe.
            if let end = suspicion.finalProbeEnd(forVerdictAt: deadline), end <= now {
                declareDead(id, at: now, as: &local)
            } else {
                suspicion.finalProbeEndsAt = now + configuration.period * ProbeTiming.finalProbe
                // The confirmers probe once more, too.
                requestConfirmations(&suspicion, about: entry.member, at: now, as: &local)
                setSuspicion(suspicion, of: id, as: &local)
                prober.start(of: id, for: .final, at: now, as: &local)
            }
        }
        let (accused, membersUp) = (local.table.accused, local.table.up.count)
        nextSuspicionDeadline = accused.compactMap {
            local.table.suspicions[$0]?.dueAt(configuration, membersUp: membersUp)
        }.min()
    }

    private mutating func finalProbeFailed(
        _ probe: Probe, _ entry: MemberTable.Entry, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        guard var suspicion = local.table.suspicions[probe.subject] else { return }
        let before = suspicion.evidence
        suspicion.evidence = probe.evidence
        if probe.evidence == .accepted {
            suspicion.nextConfirmationAt = now + local.configuration.period * ProbeTiming.stalledProbe
        } else if before == .accepted, probe.evidence == .noAnswer {
            // The kernel has stopped answering too, or its answer was lost. Restart the timeout and request
            // confirmations.
            suspicion.restart(by: local.id, at: now)
            requestConfirmations(&suspicion, about: entry.member, at: now, as: &local)
        }
        setSuspicion(suspicion, of: probe.subject, as: &local)
        if before != suspicion.evidence { confirmed(probe.subject, at: now, as: &local) }
    }

    private mutating func declareDead(_ id: PeerID, at now: MonotonicInstant, as local: inout LocalNode) {
        guard let entry = local.table[id], let suspicion = local.table.suspicions[id] else { return }
        let deadline = suspicion.deadline(local.configuration, membersUp: local.table.up.count)
        precondition(
            suspicion.isOwn && deadline <= now,
            "\(id) is condemned \(deadline - now) early, after \(suspicion.accusers.count) accusers")
        var claim = MemberClaim(.dead, entry.member, by: local.id)
        claim.evidence = suspicion.evidence
        markDown(entry, by: claim, to: .dead, at: now, as: &local)
    }

    /// Marks a member as dead or left, and broadcasts that.
    mutating func markDown(
        _ before: MemberTable.Entry, by claim: MemberClaim, to state: Member.State, at now: MonotonicInstant,
        as local: inout LocalNode
    ) {
        let member = local.table.markDown(before, by: claim, to: state, at: now)
        prober.forget(claim.subject)
        local.outbox.gossip(.claim(claim), as: .status(claim.subject), at: now)
        if state == .dead { local.outbox.counters.deaths += 1 }
        local.report(state == .left ? .left : .died, member, at: now)
    }
}
