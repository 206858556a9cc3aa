internal import ClusterModel

/// What others say of third members: accusations, signs of life, suspicions and verdicts.
extension FailureDetector {
    // MARK: Accusations

    /// Says what this node knows of somebody else's suspect, or has a look.
    mutating func accusationReceived(
        _ accusation: Accusation, from origin: Origin, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        guard accusation.subject != local.id else {
            // No news for all: a word to who asked is enough while it is private.
            let clear = GossipRecord.clear(subject: local.id, bootID: local.bootID, incarnation: local.own.incarnation)
            return local.outbox.send([clear], to: origin.source)
        }
        guard let entry = local.table[accusation.subject], entry.member.bootID == accusation.bootID,
            local.stage == .running
        else { return }
        let member = entry.member
        if !member.isUp {
            // Decided here already.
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

    /// The accused showed itself to this node, or to somebody who says so.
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
        // It lives, but its refutation is still to come: at least another period, also for one that was stopped.
        var longer = suspicion
        longer.finalProbeEndsAt = nil
        let due = suspicion.deadline(local.configuration, membersUp: local.table.up.count)
        let wanted = now + local.configuration.period
        if due < wanted { longer.extend(by: wanted - due) }
        setSuspicion(longer, of: id, as: &local)
    }

    /// The member itself showed a higher incarnation in an ack; its alive record will say the same.
    mutating func refuted(
        _ before: Member, incarnation: UInt32, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        // New metadata takes a step in the upper half: only a whole record can bring it.
        guard incarnation >> 16 == before.incarnation >> 16 else { return }
        var alive = AliveRecord(before)
        alive.incarnation = incarnation
        receive(alive, at: now, as: &local)
    }

    /// Takes another member's own word.
    mutating func receive(
        _ alive: AliveRecord, rebroadcast rebroadcasts: Bool = true, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        precondition(alive.id != local.id, "\(alive.id) hears of itself as of another")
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

    /// Takes somebody's word that another member is suspect, dead or gone.
    mutating func receive(_ claim: MemberClaim, at now: MonotonicInstant, as local: inout LocalNode) {
        precondition(claim.subject != local.id, "\(claim.subject) hears of itself as of another")
        guard let entry = local.table[claim.subject], entry.member.bootID == claim.bootID else { return }
        switch claim.kind {
        case .left:
            guard entry.member.state != .left else { return }
            markDown(entry, by: claim, to: .left, at: now, as: &local)
        case .dead:
            guard entry.member.isUp, claim.incarnation >= entry.member.incarnation else { return }
            let isDue = local.table.suspicions[claim.subject]?.expects(
                claim, lastContact: entry.lastContact, local.configuration, at: now)
            // The word of the accused's own kernel that the process is gone needs no suspicion before it.
            guard claim.evidence == .refused || isDue == true else {
                return challenge(claim, isVerdict: true, at: now, as: &local)
            }
            markDown(entry, by: claim, to: .dead, at: now, as: &local)
        case .suspect:
            guard entry.member.isUp, claim.incarnation >= entry.member.incarnation else { return }
            suspect(entry, by: claim, at: now, as: &local)
        }
    }

    /// Learnt by comparing tables: the other side of a healed partition calls ours dead.
    ///
    /// Such a word is an accusation to be refuted, no verdict; otherwise both halves would first kill each other's
    /// members. The accused is asked at once. With `isVerdict` somebody has just decided, and a look of this node that
    /// fails suffices.
    mutating func challenge(
        _ claim: MemberClaim, isVerdict: Bool = false, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        guard let entry = local.table[claim.subject], entry.member.bootID == claim.bootID, entry.member.isUp,
            claim.incarnation >= entry.member.incarnation
        else { return }
        local.outbox.send([.claim(claim)], to: entry.address)
        prober.start(of: claim.subject, for: .challenge, at: now, as: &local)
        if isVerdict { prober.expect(claim, on: claim.subject) }
    }

    /// All hear of a suspect; the accuser gives the verdict, the others wait for it.
    private mutating func suspect(
        _ entry: MemberTable.Entry, by claim: MemberClaim, at now: MonotonicInstant, as local: inout LocalNode
    ) {
        if var known = local.table.suspicions[claim.subject], known.incarnation >= claim.incarnation {
            let hasChanged = !known.isPublic || !known.accusers.contains(claim.accuser) || known.evidence != claim.evidence
            guard hasChanged else { return }
            let wasPublic = known.isPublic
            known.becomePublic(at: now)
            known.confirm(by: claim.accuser, evidence: claim.evidence)
            if known.accusers.first == claim.accuser { known.evidence = claim.evidence }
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
