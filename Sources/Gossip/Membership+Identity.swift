internal import ClusterModel

/// What others say of this node: it refutes, or meets another process that has its identity.
extension Membership {
    // MARK: Records of anybody

    /// Takes a member's own word; of this node itself it may be old, or another process's.
    mutating func receive(_ alive: AliveRecord, rebroadcast rebroadcasts: Bool = true, at now: MonotonicInstant) {
        guard alive.id == local.id else {
            return detector.receive(alive, rebroadcast: rebroadcasts, at: now, as: &local)
        }
        if alive.bootID > local.bootID || local.isFromClone(alive) {
            handleClone(bootID: alive.bootID, at: alive.metadata.address, now)
        } else if alive.bootID < local.bootID {
            if !own.metadata.isReached(at: alive.metadata.address) { identityConflict.recordPreviousAddress(alive.metadata.address) }
            // Somebody still believes in the boot before this one.
            local.announce(at: now)
        } else if alive.incarnation > local.ownIncarnation {
            local.raiseIncarnation(above: alive.incarnation, at: now)
        }
    }

    /// A short word of a higher incarnation.
    mutating func handleRefutation(of id: PeerID, bootID: UInt64, incarnation: UInt32, at now: MonotonicInstant) {
        guard id != local.id else {
            guard bootID == local.bootID, incarnation > local.ownIncarnation else { return }
            return local.raiseIncarnation(above: incarnation, at: now)
        }
        guard let member = local.table[id]?.member, member.bootID == bootID, incarnation > member.incarnation else {
            return
        }
        detector.refuted(member, incarnation: incarnation, at: now, as: &local)
    }

    mutating func receive(_ claim: MemberClaim, at now: MonotonicInstant) {
        if claim.subject == local.id { accused(claim, at: now) } else { detector.receive(claim, at: now, as: &local) }
    }

    /// Another table says that a member which is up here is dead: the accused is asked.
    mutating func challenge(_ claim: MemberClaim, at now: MonotonicInstant) {
        if claim.subject == local.id {
            accused(claim, at: now)
        } else {
            detector.challenge(claim, at: now, as: &local)
        }
    }

    // MARK: This node

    /// Somebody says that this node is suspect, dead or gone.
    private mutating func accused(_ claim: MemberClaim, at now: MonotonicInstant) {
        guard claim.bootID <= local.bootID else { return }
        guard claim.bootID == local.bootID else { return local.announce(at: now) }
        guard local.stage == .running, claim.incarnation >= local.ownIncarnation else { return }
        detector.prober.health.wasAccused()
        local.outbox.counters.ownRefutations += 1
        local.raiseIncarnation(above: claim.incarnation, at: now)
        // The accuser gives the verdict: it hears first.
        guard claim.accuser != local.id, let address = local.table[claim.accuser]?.address else { return }
        local.outbox.send([AliveRecord(own).refutation], to: address, as: .membership)
    }

    /// What another table says of this node.
    mutating func handleOwnStatus(_ status: MemberStatus, from origin: Origin, at now: MonotonicInstant) {
        guard status.bootID == local.bootID else {
            // Only the whole record says where the other process is.
            if status.bootID < local.bootID {
                local.announce(at: now)
            } else {
                antiEntropy.exchangeOnce(with: origin.id, at: now, as: &local)
            }
            return
        }
        if status.incarnation > local.ownIncarnation {
            local.raiseIncarnation(above: status.incarnation, at: now)
        } else if status.state == .dead || status.incarnation < local.ownIncarnation {
            local.announce(at: now)
        }
    }

    // MARK: Two processes with this node's identity

    mutating func handleOwnIdentity(_ origin: Origin) {
        local.outbox.counters.dropped.ownIdentity += 1
        if origin.bootID >= local.bootID { reportClone(at: origin.source) }
    }

    private mutating func reportClone(at address: PeerAddress) {
        guard identityConflict.report() else { return }
        local.outbox.effects.append(.notice(.identityConflict(address)))
    }

    mutating func handleClone(bootID theirs: UInt64, at address: PeerAddress, _ now: MonotonicInstant) {
        precondition(theirs >= local.bootID, "boot \(theirs) is taken for a rival of boot \(local.bootID)")
        guard local.stage == .running else { return }
        reportClone(at: address)
        guard !identityConflict.awaitsBoot(above: theirs) else { return }
        let isLower = own.address < address
        switch identityConflict.answer(
            to: address, sharesBoot: theirs == local.bootID, ownsLowerAddress: isLower, at: now,
            period: local.configuration.period)
        {
        case .defend:
            identityConflict.bootIDNeeded(above: theirs)
            local.outbox.effects.append(.bootIDNeeded(above: theirs))
        case .giveUp:
            local.enter(.left)
            local.outbox.effects.append(.notice(.identityRelinquished(address)))
        }
    }

    /// This node goes on under a higher boot id, as if it had restarted.
    mutating func bootIDAdvanced(_ boot: UInt64, at now: MonotonicInstant) {
        guard local.advanceBootID(boot, at: now) else { return }
        identityConflict.bootIDAdvanced()
        // Its datagrams may be blocked by what others took for its end; a stream is not.
        if let peer = local.randomLiveMembers(1).first { antiEntropy.exchange(with: peer, at: now, as: &local) }
    }
}
