internal import ClusterModel

/// Handles other nodes' reports about third members: accusations, signs of life, suspicions and verdicts.
extension FailureDetector {
    // MARK: Accusations

    /// Answers an accusation from local knowledge, or probes its subject.
    mutating func accusationReceived(
        _ accusation: Accusation, from origin: Origin, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        guard accusation.subject != local.id else {
            // The accusation is private, so a reply to the accuser is enough.
            let clear = GossipRecord.clear(subject: local.id, bootID: local.bootID, incarnation: local.own.incarnation)
            return local.outbox.send([clear], to: origin.source)
        }
        guard let entry = local.table[accusation.subject], entry.member.bootID == accusation.bootID,
            local.stage == .running
        else { return }
        let member = entry.member
        if !member.isUp {
            // This node already considers the member down.
            guard member.incarnation <= accusation.incarnation else { return }
            local.outbox.send([.confirm(accusation)], to: origin.source)
        } else if member.incarnation > accusation.incarnation
            || entry.lastContact.map({ now - $0 < local.configuration.period * ProbeTiming.recentContact }) == true
        {
            local.outbox.send(
                [.clear(subject: member.id, bootID: member.bootID, incarnation: member.incarnation)],
                to: origin.source)
        } else if let known = local.table.suspicions[member.id], known.accusers.contains(local.id),
            known.evidence == accusation.evidence
        {
            local.outbox.send([.confirm(Accusation(member, evidence: known.evidence))], to: origin.source)
        } else {
            prober.start(of: member.id, for: .confirmation, requester: origin.id, at: now, as: &local)
        }
    }

    mutating func confirmationReceived(
        _ accusation: Accusation, from origin: Origin, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        guard var suspicion = local.table.suspicions[accusation.subject], suspicion.isOwn,
            suspicion.bootID == accusation.bootID, suspicion.incarnation == accusation.incarnation
        else { return }
        suspicion.confirm(by: origin.id, evidence: accusation.evidence)
        setSuspicion(suspicion, of: accusation.subject, as: &local)
        confirmed(accusation.subject, at: now, as: &local)
    }

    // MARK: Signs of life

    /// Handles a direct or relayed sign of life from an accused member.
    mutating func handleAlive(
        _ id: PeerID, bootID: UInt64, incarnation: UInt32, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        guard let suspicion = local.table.suspicions[id], suspicion.bootID == bootID, let entry = local.table[id]
        else { return }
        if incarnation > suspicion.incarnation {
            return refuted(entry.member, incarnation: incarnation, at: now, as: &local)
        }
        guard suspicion.isPublic else {
            local.outbox.counters.accusationsCleared += 1
            return setSuspicion(nil, of: id, as: &local)
        }
        // The member is alive but has not refuted yet. It gets at least one more period, even if it was paused.
        var longer = suspicion
        longer.finalProbeEndsAt = nil
        let due = suspicion.deadline(local.configuration, membersUp: local.table.up.count)
        let wanted = now + local.configuration.period
        if due < wanted { longer.extend(by: wanted - due) }
        setSuspicion(longer, of: id, as: &local)
    }

    /// Applies a higher incarnation from the member's ack without waiting for its alive record.
    mutating func refuted(
        _ before: Member, incarnation: UInt32, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        // A change in the upper 16 bits means new metadata, which only a full alive record carries.
        guard incarnation >> 16 == before.incarnation >> 16 else { return }
        var alive = AliveRecord(before)
        alive.incarnation = incarnation
        receive(alive, at: now, as: &local)
    }

    /// Applies another member's alive record.
    mutating func receive(
        _ alive: AliveRecord, rebroadcast rebroadcasts: Bool = true, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        precondition(alive.id != local.id, "\(alive.id) handles a record about itself as if it were about a peer")
        switch local.table.admit(alive, at: now) {
        case .notNew: return
        case .refused:
            local.outbox.counters.dropped.members += 1
            local.outbox.effects.append(.notice(.tableFull(members: local.table.count)))
        case .joined(let member):
            if rebroadcasts { local.outbox.gossip(.alive(alive), as: .status(alive.id), at: now) }
            local.report(.joined, member, at: now)
        case .renewed(let before, let member):
            // A probe that began before this sign of life must not accuse the new incarnation.
            prober.forget(alive.id)
            if rebroadcasts {
                let isKnown = alive.bootID == before.bootID && alive.metadata == before.metadata
                local.outbox.gossip(isKnown ? alive.refutation : .alive(alive), as: .status(alive.id), at: now)
            }
            guard alive.bootID == before.bootID else { return local.report(.restarted, member, at: now) }
            if before.metadata != alive.metadata { local.report(.updated, member, at: now) }
            if before.state == .dead {
                local.outbox.counters.returns += 1
                local.report(.returned, member, at: now)
            }
            if before.state == .suspect {
                local.outbox.counters.refutations += 1
                local.report(.refuted, member, at: now)
            }
        }
    }

    // MARK: Claims

    /// Applies a claim that another member is suspect, dead or has left.
    mutating func receive(_ claim: MemberClaim, at now: MonotonicInstant, as local: inout LocalNode) {
        precondition(
            claim.subject != local.id, "\(claim.subject) handles a record about itself as if it were about a peer")
        guard let entry = local.table[claim.subject], entry.member.bootID == claim.bootID else { return }
        switch claim.kind {
        case .left:
            guard entry.member.state != .left else { return }
            markDown(entry, by: claim, to: .left, at: now, as: &local)
        case .dead:
            guard entry.member.isUp, claim.incarnation >= entry.member.incarnation else { return }
            let isDue = local.table.suspicions[claim.subject]?.expects(
                claim, lastContact: entry.lastContact, local.configuration, at: now)
            // A refused connection proves that the process is gone, so it needs no earlier suspicion.
            guard claim.evidence == .refused || isDue == true else {
                return challenge(claim, isVerdict: true, at: now, as: &local)
            }
            markDown(entry, by: claim, to: .dead, at: now, as: &local)
        case .suspect:
            guard entry.member.isUp, claim.incarnation >= entry.member.incarnation else { return }
            suspect(entry, by: claim, at: now, as: &local)
        }
    }

    /// Probes a live member that a peer considers dead, for example after a partition.
    ///
    /// The claim is treated as an accusation, not as a verdict; otherwise both sides would first declare each other's
    /// members dead. With `isVerdict`, a peer has just decided, and one failed probe is enough to accept that.
    mutating func challenge(
        _ claim: MemberClaim, isVerdict: Bool = false, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        guard let entry = local.table[claim.subject], entry.member.bootID == claim.bootID, entry.member.isUp,
            claim.incarnation >= entry.member.incarnation
        else { return }
        local.outbox.send([.claim(claim)], to: entry.address)
        prober.start(of: claim.subject, for: .challenge, at: now, as: &local)
        if isVerdict { prober.expect(claim, on: entry, as: &local) }
    }

    /// Applies a public suspicion.
    ///
    /// The accuser gives the verdict; the other nodes wait for it.
    private mutating func suspect(
        _ entry: MemberTable.Entry, by claim: MemberClaim, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        if var known = local.table.suspicions[claim.subject], known.incarnation >= claim.incarnation {
            let hasChanged =
                !known.isPublic || !known.accusers.contains(claim.accuser) || known.evidence != claim.evidence
            guard hasChanged else { return }
            let wasPublic = known.isPublic
            known.becomePublic(at: now)
            known.confirm(by: claim.accuser, evidence: claim.evidence)
            if known.accusers.first == claim.accuser { known.replaceEvidence(by: claim.evidence, at: now) }
            setSuspicion(known, of: claim.subject, as: &local)
            local.outbox.gossip(.claim(claim), as: .suspect(claim.subject), at: now)
            if !wasPublic { becameSuspect(entry, evidence: claim.evidence, at: now, as: &local) }
            return confirmed(claim.subject, at: now, as: &local)
        }
        var raised = entry
        raised.member.incarnation = claim.incarnation
        local.table.set(raised, at: now)
        var suspicion = Suspicion(
            incarnation: claim.incarnation, bootID: claim.bootID, accuser: claim.accuser, evidence: claim.evidence,
            isOwn: false, membersUp: local.table.up.count, damping: entry.returns.factor(at: now), at: now)
        suspicion.becomePublic(at: now)
        setSuspicion(suspicion, of: claim.subject, as: &local)
        local.outbox.gossip(.claim(claim), as: .suspect(claim.subject), at: now)
        becameSuspect(raised, evidence: claim.evidence, at: now, as: &local)
    }
}
