internal import ClusterModel

/// Handles records about this node: refutes claims and detects clones.
extension Membership {
    // MARK: Records about any member

    /// Applies an alive record.
    ///
    /// One about this node is either stale or from a clone.
    mutating func receive(_ alive: AliveRecord, rebroadcast rebroadcasts: Bool = true, at now: MonotonicInstant) {
        guard alive.id == local.id else {
            return detector.receive(alive, rebroadcast: rebroadcasts, at: now, as: &local)
        }
        if alive.bootID > local.bootID || local.isFromClone(alive) {
            handleClone(bootID: alive.bootID, at: alive.metadata.address, now)
        } else if alive.bootID < local.bootID {
            if !own.metadata.isReached(at: alive.metadata.address) {
                identityConflict.recordPreviousAddress(alive.metadata.address)
            }
            // A peer still has this node's previous boot ID.
            local.announce(at: now)
        } else if alive.incarnation > local.ownIncarnation {
            local.raiseIncarnation(above: alive.incarnation, at: now)
        }
    }

    /// Applies a higher incarnation from a record without metadata.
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

    // MARK: This node

    /// Refutes a claim that this node is suspect, dead or has left.
    private mutating func accused(_ claim: MemberClaim, at now: MonotonicInstant) {
        guard claim.bootID <= local.bootID else { return }
        guard claim.bootID == local.bootID else { return local.announce(at: now) }
        guard local.stage == .running, claim.incarnation >= local.ownIncarnation else { return }
        detector.prober.health.wasAccused()
        local.outbox.counters.ownRefutations += 1
        local.raiseIncarnation(above: claim.incarnation, at: now)
        // The accuser gives the verdict, so it is notified first.
        guard claim.accuser != local.id, let address = local.table[claim.accuser]?.address else { return }
        local.outbox.send([AliveRecord(own).refutation], to: address, as: .membership)
    }

    /// Handles this node's status in another table.
    mutating func handleOwnStatus(_ status: MemberStatus, from origin: Origin, at now: MonotonicInstant) {
        guard status.bootID == local.bootID else {
            // Only the full record has the address of the other process.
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

    // MARK: Clones

    mutating func handleOwnIdentity(_ origin: Origin) {
        local.outbox.counters.dropped.ownIdentity += 1
        if origin.bootID >= local.bootID { reportClone(at: origin.source) }
    }

    private mutating func reportClone(at address: PeerAddress) {
        guard !identityConflict.isReported else { return }
        identityConflict.isReported = true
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

    /// Switches to a higher boot ID, as after a restart.
    mutating func bootIDAdvanced(_ boot: UInt64, at now: MonotonicInstant) {
        guard local.advanceBootID(boot, at: now) else { return }
        identityConflict.bootIDAdvanced()
        // Peers may drop this node's datagrams because they consider it gone, so it uses a stream.
        if let peer = local.randomLiveMembers(1).first { antiEntropy.exchange(with: peer, at: now, as: &local) }
    }
}
