internal import ClusterModel

/// Fetches the missing parts of a peer's digest from that peer.
extension MapExchange {
    /// Schedules a fetch of `peer`'s digest after `delay`, by which time gossip may have filled the gap.
    mutating func scheduleRepair(
        _ peer: PeerID, target: MapPosition? = nil, isWhole: Bool = false, after delay: Duration,
        at now: MonotonicInstant
    ) {
        guard peers[peer]?.isLive == true else { return }
        var repair = peers[peer]?.repair ?? Repair(dueAt: now + delay, target: target)
        if repair.failures == 0, repair.fetch == nil { repair.dueAt = min(repair.dueAt, now + delay) }
        repair.isWhole = repair.isWhole || isWhole
        repair.queriesLeft = 0
        if let target, repair.target?.isBehind(target) ?? true { repair.target = target }
        peers[peer]?.repair = repair
    }

    mutating func follow(_ outcome: PeerDigests.Outcome, _ peer: PeerID, target: MapPosition?, at now: MonotonicInstant)
    {
        switch outcome {
        case .applied, .ignored: break
        case .behind:
            // Gossip reorders records, so the missing one is usually still in flight.
            scheduleRepair(peer, target: target, after: settings.period / 4, at: now)
        case .unusable(.unknown):
            scheduleRepair(peer, target: target, after: jitter(peer, within: settings.period / 2), at: now)
        case .unusable(.full): scheduleRepair(peer, isWhole: true, after: .zero, at: now)
        case .unusable(.damaged):
            counters.damaged += 1
            effects.append(.notice(.damaged(peer)))
            scheduleRepair(peer, isWhole: true, after: .zero, at: now)
        case .unusable(.refused):
            counters.refused += 1
            effects.append(.notice(.refused(from: peer)))
        }
    }

    /// Ends the queries for an owner's position: its digest is fetched now, unless the replica is current.
    mutating func positionReported(_ position: MapPosition, by owner: PeerID, at now: MonotonicInstant) {
        guard let repair = peers[owner]?.repair, repair.target == nil, repair.fetch == nil else { return }
        scheduleRepair(owner, target: position, after: .zero, at: now)
    }

    /// Starts the fetches that are due, longest overdue first.
    mutating func startFetches(at now: MonotonicInstant) {
        guard fetches.count < Self.fetchesMax else { return }
        let due = peers.compactMap { peer, state -> (MonotonicInstant, PeerID)? in
            guard let repair = state.repair, repair.fetch == nil, repair.dueAt <= now else { return nil }
            return (repair.dueAt, peer)
        }.sorted { ($0.0, $0.1) < ($1.0, $1.1) }
        for (_, peer) in due {
            guard let repair = peers[peer]?.repair, isNeeded(repair, peer) else {
                peers[peer]?.repair = nil
                continue
            }
            if repair.queriesLeft > 0 {
                let number = Self.positionQueriesMax - repair.queriesLeft
                peers[peer]?.repair?.queriesLeft -= 1
                peers[peer]?.repair?.dueAt = now + settings.period / 2 * (1 << number)
                effects.append(.direct(DigestMessage.summaryRequest.encoded(), to: peer))
                continue
            }
            guard fetches.count < Self.fetchesMax else { return }
            let former = fetch(from: peer)
            precondition(former == nil, "fetch \(former?.rawValue ?? 0) from \(peer) is not over")
            let request = repair.isWhole ? .everything : digests.request(to: peer)
            let id = open(peer, .request(request), isSummary: false)
            digests.beginFetch(from: peer)
            peers[peer]?.repair?.fetch = id
            peers[peer]?.repair?.isComplete = false
        }
    }

    private func isNeeded(_ repair: Repair, _ peer: PeerID) -> Bool {
        guard !repair.isWhole, let position = digests.position(of: peer), let target = repair.target else {
            return true
        }
        return position.isBehind(target) || digests.views[peer]?.hasGap == true
    }

    mutating func open(_ peer: PeerID, _ message: DigestMessage, isSummary: Bool) -> FetchID {
        fetchCount += 1
        let id = FetchID(rawValue: fetchCount)
        fetches[id] = (peer, isSummary)
        counters.fetches += 1
        effects.append(.fetch(id, from: peer, message.encoded()))
        return id
    }

    func fetch(from peer: PeerID) -> FetchID? {
        fetches.filter { $0.value.peer == peer && !$0.value.isSummary }.keys.min { $0.rawValue < $1.rawValue }
    }

    mutating func abandon(_ id: FetchID) {
        guard let (peer, isSummary) = fetches.removeValue(forKey: id) else { return }
        if !isSummary { digests.endFetch(from: peer) }
        effects.append(.abandon(id))
    }

    // MARK: Fetch responses

    mutating func fetched(_ id: FetchID, _ bytes: [UInt8], at now: MonotonicInstant) {
        guard let (peer, isSummary) = fetches[id] else { return }
        do throws(CodecError) {
            switch try DigestMessage(decoding: bytes) {
            case .pages(let answer) where !isSummary:
                if answer.isWhole, answer.isFirst { counters.wholeDigests += 1 }
                let outcome = digests.apply(answer, from: peer)
                if peers[peer]?.isLive == true { digests.setLive(peer, true) }
                if answer.isLast, outcome == .applied || outcome == .behind { peers[peer]?.repair?.isComplete = true }
                if outcome == .unusable(.refused) { failed(id, peer, at: now) }
                follow(outcome, peer, target: answer.position, at: now)
            case .summaries(let summaries) where isSummary: observe(summaries, at: now)
            default: throw .invalid(field: "digest answer")
            }
        } catch {
            malformed(peer, error)
            failed(id, peer, at: now)
        }
    }

    mutating func fetchEnded(_ id: FetchID, at now: MonotonicInstant) {
        guard let (peer, isSummary) = fetches.removeValue(forKey: id) else { return }
        guard !isSummary else { return }
        digests.endFetch(from: peer)
        guard let repair = peers[peer]?.repair, repair.fetch == id else { return }
        guard repair.isComplete else { return retry(peer, at: now) }
        // The owner's response supersedes other nodes' reports, unless they name a newer position.
        let isOpen = repair.target.flatMap { target in digests.position(of: peer)?.isBehind(target) } ?? false
        let hasGap = digests.views[peer]?.hasGap == true
        peers[peer]?.repair = nil
        if isOpen || hasGap { scheduleRepair(peer, target: repair.target, after: settings.period, at: now) }
    }

    private mutating func failed(_ id: FetchID, _ peer: PeerID, at now: MonotonicInstant) {
        let isSummary = fetches[id]?.isSummary ?? true
        abandon(id)
        if !isSummary { retry(peer, at: now) }
    }

    private mutating func retry(_ peer: PeerID, at now: MonotonicInstant) {
        counters.fetchesFailed += 1
        guard var repair = peers[peer]?.repair else { return }
        repair.fetch = nil
        repair.dueAt = now + settings.period * (1 << min(repair.failures, Self.backoffMax))
        repair.failures += 1
        peers[peer]?.repair = repair
    }

    mutating func malformed(_ peer: PeerID, _ error: CodecError) {
        counters.malformed += 1
        effects.append(.notice(.malformed(from: peer, error)))
    }
}
