internal import ClusterModel

/// Joins the cluster and merges the full or partial states of other members.
extension Membership {
    /// The maximum number of challenges per state message; the next exchange handles the rest.
    private static let challengesMax = 1_024

    // MARK: Joining

    mutating func join(_ seeds: [PeerAddress], at now: MonotonicInstant) {
        guard local.stage == .waiting || local.stage == .running else { return }
        joining.replaceSeeds(seeds.filter { !own.metadata.isReached(at: $0) }, at: now)
        if local.stage == .waiting {
            local.enter(.running)
            nextRoundAt = schedule.start(ofRound: schedule.round(at: now) + 1)
        }
        contactSeeds(at: now, isResolved: true)
    }

    mutating func seedsResolved(_ addresses: [PeerAddress], at now: MonotonicInstant) {
        guard local.stage == .running else { return }
        // After a failed lookup, the previous addresses may still be right.
        if !addresses.isEmpty { joining.replaceSeeds(addresses.filter { !own.metadata.isReached(at: $0) }, at: now) }
        joining.lookedUp(at: now)
        contactSeeds(at: now, isResolved: true)
    }

    /// Starts the join attempts that are due.
    ///
    /// Names are resolved before each attempt, because their addresses may have changed.
    mutating func contactSeeds(at now: MonotonicInstant, isResolved: Bool = false) {
        let isAlone = local.table.up.count <= 1
        joining.isStarting = isAlone && now < seedDeadline
        var due: [PeerAddress] = []
        for seed in joining.dueSeeds(at: now) {
            if isMember(seed) { joining.postpone(seed.address, at: now) } else { due.append(seed.address) }
        }
        if isResolved || joining.lookUpTimedOut(at: now) {
            for address in due {
                joining.joinStarted(address)
                antiEntropy.exchange(for: .seed(address), to: address, expecting: nil, at: now, as: &local)
            }
        } else if joining.wantsLookUp(at: now, hasDue: !due.isEmpty, random: &local.random) {
            local.outbox.counters.seedLookUps += 1
            local.outbox.effects.append(.lookUpSeeds)
        }
        for address in joining.dueRemembered(at: now, isAlone: isAlone, random: &local.random) {
            antiEntropy.exchange(for: .remembered(address), to: address, expecting: nil, at: now, as: &local)
        }
    }

    /// Whether a seed is this node or a live member, and so needs no join.
    private func isMember(_ seed: JoinSchedule.Contact) -> Bool {
        if seed.needsRedial { return false }
        if let peer = seed.peer { return peer == local.id || local.table[peer]?.member.isUp == true }
        return local.table.up.contains {
            $0 != local.id && local.table[$0]?.member.metadata.isReached(at: seed.address) == true
        }
    }

    // MARK: Exchanges

    mutating func exchangeAnswered(_ id: ExchangeID, _ bytes: [UInt8], at now: MonotonicInstant) {
        guard let purpose = antiEntropy.end(id) else { return }
        let state: StateMessage
        do throws(CodecError) {
            state = try StateMessage(decoding: bytes)
        } catch {
            malformedState(error)
            return exchangeFailed(purpose, at: now)
        }
        if case .seed(let address) = purpose {
            let sender = state.entries.first { $0.alive.id == state.sender }
            let isIndirect = sender?.alive.metadata.isReached(at: address) == false
            if joining.answered(address, by: state.sender, isIndirect: isIndirect, at: now), state.sender != local.id {
                local.outbox.effects.append(.notice(.seedReached(address, state.sender)))
            }
        }
        merge(state, at: now)
    }

    mutating func exchangeFailed(_ purpose: AntiEntropy.Purpose?, at now: MonotonicInstant) {
        guard case .seed(let address) = purpose, joining.failed(address, at: now, random: &local.random) else { return }
        local.outbox.effects.append(.notice(.seedUnreachable(address)))
    }

    mutating func exchangeRequested(_ token: UInt64, _ bytes: [UInt8], at now: MonotonicInstant) {
        guard local.stage == .running else {
            local.outbox.effects.append(.answerExchange(token: token, nil))
            return
        }
        do throws(CodecError) {
            let joinStarted = try StateMessage(decoding: bytes)
            let before = local.table[joinStarted.sender]?.member
            merge(joinStarted, at: now)
            let state = local.fullState(to: before, at: now)
            local.outbox.effects.append(.answerExchange(token: token, state))
        } catch {
            malformedState(error)
            local.outbox.effects.append(.answerExchange(token: token, nil))
        }
    }

    private mutating func malformedState(_ error: CodecError) {
        local.outbox.counters.dropped.malformed += 1
        local.outbox.effects.append(.notice(.malformed(from: nil, error)))
    }

    // MARK: Full states

    private mutating func merge(_ state: StateMessage, at now: MonotonicInstant) {
        guard local.stage == .running else { return }
        if state.sender == local.id {
            // The seed resolves to this node or to a clone of it.
            if let own = state.entries.first(where: { $0.alive.id == local.id })?.alive { receive(own, at: now) }
            return
        }
        // A joining node does not rebroadcast what the cluster already knows.
        let rebroadcasts = local.table.up.count > 1
        var challenges = 0
        for entry in state.entries {
            let id = entry.alive.id
            switch entry.state {
            case .alive, .suspect:
                mergeUp(entry, from: state.sender, rebroadcasts: rebroadcasts, challenges: &challenges, at: now)
            case .dead, .left: mergeDown(entry, from: state.sender, challenges: &challenges, at: now)
            }
            guard id != local.id else { continue }
            if let age = entry.loadAgeDuration {
                local.learn(entry.load, of: id, bootID: entry.alive.bootID, age: age, rebroadcast: false, at: now)
            }
            if id == state.sender { local.learn(entry.cacheSummary, of: id, bootID: entry.alive.bootID) }
        }
    }

    private mutating func mergeUp(
        _ entry: StateMessage.Entry, from sender: PeerID, rebroadcasts: Bool, challenges: inout Int,
        at now: MonotonicInstant
    ) {
        let alive = entry.alive
        if alive.id == local.id, entry.state == .suspect, alive.bootID == local.bootID, !local.isFromClone(alive) {
            // A node whose datagrams are blocked learns of the suspicion this way.
            return receive(entry.claim(.suspect, by: sender), at: now)
        }
        receive(alive, rebroadcast: rebroadcasts, at: now)
        if let known = local.table[alive.id]?.member, known.state == .dead, known.bootID == alive.bootID,
            alive.incarnation <= known.incarnation, challenges < Self.challengesMax
        {
            // The member is dead in this table and alive in the peer's.
            challenges += 1
            local.pingDeadMember(known, at: alive.metadata.address)
        }
    }

    private mutating func mergeDown(
        _ entry: StateMessage.Entry, from sender: PeerID, challenges: inout Int, at now: MonotonicInstant
    ) {
        let alive = entry.alive
        if alive.id == local.id, alive.bootID > local.bootID {
            return handleClone(bootID: alive.bootID, at: alive.metadata.address, now)
        }
        if alive.id != local.id, local.table.bootID(of: alive.id).map({ $0 < alive.bootID }) ?? true {
            return remember(entry, at: now)
        }
        let hasLeft = entry.state == .left
        let claim = entry.claim(hasLeft ? .left : .dead, by: hasLeft ? alive.id : sender)
        guard !hasLeft, alive.id != local.id else { return receive(claim, at: now) }
        guard challenges < Self.challengesMax else { return }
        challenges += 1
        detector.challenge(claim, at: now, as: &local)
    }

    /// Stores the tombstone of an unknown member, so that stale updates cannot revive it and a partition can heal.
    private mutating func remember(_ entry: StateMessage.Entry, at now: MonotonicInstant) {
        let age = Duration.seconds(Int64(entry.downAge))
        let known = local.table[entry.alive.id]
        guard known != nil || (age < local.configuration.tombstoneTTL && !local.table.isFull) else { return }
        let member = Member(entry.alive, state: entry.state)
        let downSince = MonotonicInstant(nanoseconds: now.nanoseconds &- age.nanoseconds)
        local.table.set(MemberTable.Entry(member: member, downSince: downSince), at: now)
        if known?.member.isUp == true { local.report(entry.state == .left ? .left : .died, member, at: now) }
    }

    // MARK: One bucket

    /// Compares one bucket with this node's: requests the peer's newer records and sends the newer local ones.
    mutating func bucketReceived(
        _ index: UInt16, of count: UInt16, _ statuses: [MemberStatus], from origin: Origin, at now: MonotonicInstant
    ) {
        guard local.stage == .running, local.table.knows(origin), count & (count - 1) == 0 else { return }
        var wanted: [PeerID] = []
        var updates: [GossipRecord] = []
        var listed: Set<PeerID> = []
        var isByStream = false
        for status in statuses where Buckets.index(of: status.id, count: Int(count)) == Int(index) {
            listed.insert(status.id)
            guard status.id != local.id else {
                handleOwnStatus(status, from: origin, at: now)
                continue
            }
            guard let known = local.table[status.id]?.member else {
                wanted.append(status.id)
                continue
            }
            switch status.difference(from: known) {
            case .same: break
            case .newer: wanted.append(status.id)
            case .older: updates.append(GossipRecord(describing: known, by: local.id))
            case .otherBoot: isByStream = true
            case .deadHere: local.pingDeadMember(known, at: known.address)
            case .deadThere: detector.challenge(MemberClaim(.dead, known, by: local.id), at: now, as: &local)
            case .leftThere: receive(MemberClaim(.left, known, by: known.id), at: now)
            }
        }
        for mine in local.table.statuses(inBucket: Int(index), of: Int(count)) where !listed.contains(mine.id) {
            if let member = local.table[mine.id]?.member, member.state != .dead {
                updates.append(GossipRecord(describing: member, by: local.id))
            }
        }
        if !wanted.isEmpty { updates.append(.want(Array(wanted.prefix(AntiEntropy.wantedMax)))) }
        local.outbox.sendPacked(updates, to: local.table.replyAddress(origin), at: now)
        if isByStream, !antiEntropy.isRepairing { antiEntropy.fullRepair(with: origin, at: now, as: &local) }
    }
}
