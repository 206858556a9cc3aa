package import ClusterModel

/// One node's part in keeping all digests known everywhere, as a state machine over gossip and streams.
///
/// Give each event with the present time and carry out the effects in order. Deltas spread by gossip; what is missing is
/// fetched from its owner; the root over all digests, which rides in pings and acks, finds what was lost without anybody
/// noticing. Equal events and times give equal effects. `Protocol.md` has the messages, states and invariants.
package struct MapExchange: Sendable {
    package struct Settings: Sendable {
        /// Protocol period T of the membership.
        package var period: Duration = .seconds(1)
        /// Payload of a datagram to one member.
        package var datagramBytesMax = 1_000
        package init() {}
    }

    /// Changes wait this long for others, unless they fill a delta, or their result was costly.
    ///
    /// Each member hears every delta of all: the larger the cluster, the longer they wait, so that traffic stays bounded.
    static let flushDelayMin: Duration = .seconds(1)
    static let flushDelayMax: Duration = .seconds(5)
    /// Members for whose deltas the shortest wait is paid.
    static let flushMembers = 16
    /// Seconds that a step took whose result is announced at once.
    static let urgentCost = 10.0
    /// Streams to owners at once; and one each.
    static let fetchesMax = 8
    /// More deltas than this in one flush are not gossiped: everybody fetches, pages or deltas, whatever is shorter.
    static let gossipedDeltasMax = 128
    /// The cluster has to have another size for this many periods before pages are made anew, and up to so many more,
    /// so that not all nodes do it at once.
    static let resizePeriods = 5
    static let resizeSpreadPeriods = 10
    /// A lasting difference is looked into by stream no more often than this, in periods.
    static let streamPeriods = 8
    /// A failed fetch is tried again after T, then twice as long each time, up to 2 to this power T.
    static let backoffMax = 4

    struct Peer: Sendable {
        var isLive = false
        var bootID: UInt64 = 0
        /// Since when it is not live, if it is not.
        var downSince = MonotonicInstant.zero
        var repair: Repair?
    }

    /// Something of a peer's digest is missing.
    struct Repair: Sendable {
        var dueAt: MonotonicInstant
        /// Where the digest stands at least; nil when that is not known.
        var target: MapPosition?
        var isWhole = false
        var failures = 0
        var fetch: FetchID?
        /// The answer's last part has come.
        var isAnswered = false
    }

    package let selfID: PeerID
    let settings: Settings
    package internal(set) var own: CacheMapDigest
    package internal(set) var digests: PeerDigests
    package internal(set) var counters = MapCounters()
    var peers: [PeerID: Peer] = [:]
    /// Who an outgoing stream leads to, and whether it is for summaries.
    var fetches: [FetchID: (peer: PeerID, isSummary: Bool)] = [:]
    var fetchCount: UInt64 = 0
    var effects: [Effect] = []

    var flushAt: MonotonicInstant?
    var isUrgent = false
    var clusterSize = 1
    var resizeAt: MonotonicInstant?
    var differences = RootDifferences()
    var summaryOffset = 0
    private var root: UInt32 = 0
    private var wakeAt: MonotonicInstant?

    package init(selfID: PeerID, own: CacheMapDigest, hashKey: MapHashKey, settings: Settings = Settings()) {
        self.selfID = selfID
        self.own = own
        self.settings = settings
        digests = PeerDigests(hashKey: hashKey)
        root = own.position.isInitial ? 0 : own.position.contribution(of: selfID)
    }

    /// This exchange with the counters and the stream numbers of the one that it replaces, whose answers may still come.
    package func continuing(_ former: MapExchange) -> MapExchange {
        var next = self
        next.counters = former.counters
        next.fetchCount = former.fetchCount
        return next
    }

    /// Over all live nodes' digests as they are known here: equal at two nodes that know the same.
    package var mapRoot: UInt32 { root }

    // MARK: Events

    package mutating func handle(_ event: Event, at now: MonotonicInstant) -> [Effect] {
        effects.removeAll(keepingCapacity: true)
        switch event {
        case .added(let entries): add(entries, at: now)
        case .used(let entries):
            for entry in entries { own.use(entry) }
            flushSoon(at: now)
        case .removed(let keys):
            for key in keys { own.remove(key) }
            // Told before anything is deleted.
            if own.hasChanges { flush(at: now) }
        case .delivered(let bytes, let peer): deliver(bytes, from: peer, at: now)
        case .direct(let bytes, let peer): direct(bytes, from: peer, at: now)
        case .rootDiffers(let peer): rootDiffers(peer, at: now)
        case .member(let peer, let isLive, let bootID, let size):
            setMember(peer, isLive: isLive, bootID: bootID, at: now)
            follow(clusterSize: size, at: now)
        case .fetched(let id, let bytes): fetched(id, bytes, at: now)
        case .fetchEnded(let id): fetchEnded(id, at: now)
        case .requested(let token, let bytes): request(token, bytes, at: now)
        case .timer:
            wakeAt = nil
            if let due = flushAt, due <= now { flush(at: now) }
            if let due = resizeAt, due <= now { resize(at: now) }
        case .answered(let peer, let confirmed, let denied):
            if digests.note(confirmed: confirmed, denied: denied, by: peer) {
                counters.unreliable += 1
                effects.append(.notice(.unreliable(peer)))
                scheduleRepair(peer, isWhole: true, after: .zero, at: now)
            }
        }
        startFetches(at: now)
        updateRoot()
        scheduleWake(at: now)
        return effects
    }

    private mutating func add(_ entries: [MapEntry], at now: MonotonicInstant) {
        for entry in entries {
            own.add(entry)
            if entry.cost >= Self.urgentCost { isUrgent = true }
        }
        flushSoon(at: now)
    }

    private mutating func flushSoon(at now: MonotonicInstant) {
        guard own.hasChanges else { return }
        let isFull = own.changedBytes >= own.settings.pageBytes
        if isUrgent || isFull { flush(at: now) } else if flushAt == nil { flushAt = now + flushDelay }
    }

    private var flushDelay: Duration {
        let grown = Self.flushDelayMin * (Double(clusterSize) / Double(Self.flushMembers))
        return min(max(grown, Self.flushDelayMin), Self.flushDelayMax)
    }

    /// Announces what changed.
    mutating func flush(at now: MonotonicInstant) {
        let urgent = isUrgent
        flushAt = nil
        isUrgent = false
        guard own.hasChanges else { return }
        let epoch = own.epoch
        let deltas = own.flush(at: now)
        if own.epoch != epoch || deltas.count > Self.gossipedDeltasMax {
            announceMove()
        } else {
            for delta in deltas {
                effects.append(.publish(DigestMessage.delta(delta).encoded(), isUrgent: urgent))
            }
            counters.deltasPublished += UInt64(deltas.count)
        }
        effects.append(.save(own.saved))
    }

    private mutating func announceMove() {
        effects.append(.publish(DigestMessage.moved(own.position).encoded(), isUrgent: true))
    }

    // MARK: Members

    private mutating func setMember(_ peer: PeerID, isLive: Bool, bootID: UInt64, at now: MonotonicInstant) {
        guard peer != selfID,
            peers[peer] != nil || peers.count < PeerDigests.peersMax || isLive && forgetLongestDown()
        else { return }
        let before = peers[peer] ?? Peer()
        guard before.isLive != isLive || before.bootID != bootID else { return }
        var state = before
        state.isLive = isLive
        state.bootID = max(bootID, before.bootID)
        if !isLive { state.repair = nil }
        if !isLive, before.isLive || peers[peer] == nil { state.downSince = now }
        peers[peer] = state
        precondition(peers.count <= PeerDigests.peersMax, "\(peers.count) peers, \(PeerDigests.peersMax) at most")
        if !isLive, let id = fetch(from: peer) { abandon(id) }
        digests.setLive(peer, isLive)
        if before.bootID != 0, bootID > before.bootID { digests.setRestarted(peer) }
        if isLive { scheduleRepair(peer, after: jitter(peer, within: settings.period / 2), at: now) }
    }

    /// Forgets the member that has been down for longest, with its digest; false when all are up.
    ///
    /// Members whose identity lived for one start only would fill the table for good.
    private mutating func forgetLongestDown() -> Bool {
        let down = peers.filter { !$0.value.isLive }
        let longest = down.min { ($0.value.downSince, $0.key) < ($1.value.downSince, $1.key) }
        guard let peer = longest?.key else { return false }
        peers[peer] = nil
        digests.forget(peer)
        return true
    }

    private mutating func follow(clusterSize: Int, at now: MonotonicInstant) {
        self.clusterSize = clusterSize
        guard own.settings.fixedRate == nil, own.rate.following(clusterSize: clusterSize) != own.rate else {
            resizeAt = nil
            return
        }
        guard resizeAt == nil else { return }
        resizeAt =
            now + settings.period * Self.resizePeriods
            + jitter(selfID, within: settings.period * Self.resizeSpreadPeriods)
    }

    private mutating func resize(at now: MonotonicInstant) {
        resizeAt = nil
        let rate = own.rate.following(clusterSize: clusterSize)
        guard rate != own.rate else { return }
        flush(at: now)
        own.setRate(rate)
        announceMove()
        effects.append(.save(own.saved))
    }

    /// A wait that differs from node to node and from peer to peer.
    func jitter(_ peer: PeerID, within limit: Duration) -> Duration {
        let share = SplitMix64.mix(peer.rawValue ^ SplitMix64.mix(selfID.rawValue)) >> 44
        return .nanoseconds(Int64(Double(share) / Double(1 << 20) * Double(limit.nanoseconds)))
    }

    // MARK: Root and wake

    private mutating func updateRoot() {
        let fresh = bucketRoots().reduce(0, ^)
        guard fresh != root else { return }
        root = fresh
        effects.append(.rootChanged(fresh))
    }

    /// The roots of all live nodes' digests, by the top bits of the owner's mixed id.
    func bucketRoots() -> [UInt32] {
        var roots = [UInt32](repeating: 0, count: DigestMessage.bucketCount)
        for summary in summaries() where !summary.position.isInitial {
            roots[Self.bucket(of: summary.owner)] ^= summary.position.contribution(of: summary.owner)
        }
        return roots
    }

    static func bucket(of owner: PeerID) -> Int {
        Int(SplitMix64.mix(owner.rawValue) % UInt64(DigestMessage.bucketCount))
    }

    /// What is known of live nodes, this one included; in no order.
    func summaries() -> [MapSummary] {
        var known = digests.views.compactMap { owner, view in
            view.isUsable ? MapSummary(owner: owner, position: view.position) : nil
        }
        known.append(MapSummary(owner: selfID, position: own.position))
        return known
    }

    private mutating func scheduleWake(at now: MonotonicInstant) {
        var soonest = flushAt
        func consider(_ instant: MonotonicInstant?) {
            guard let instant else { return }
            soonest = soonest.map { min($0, instant) } ?? instant
        }
        consider(resizeAt)
        if fetches.count < Self.fetchesMax {
            for peer in peers.values {
                if let repair = peer.repair, repair.fetch == nil { consider(repair.dueAt) }
            }
        }
        guard let soonest, soonest != wakeAt else { return }
        wakeAt = max(soonest, now)
        effects.append(.wake(at: max(soonest, now)))
    }

    // MARK: Gossip records and datagrams

    mutating func deliver(_ bytes: [UInt8], from peer: PeerID, at now: MonotonicInstant) {
        do throws(CodecError) {
            switch try DigestMessage(decoding: bytes) {
            case .delta(let delta):
                counters.deltasReceived += 1
                guard isTracked(peer) else { return }
                let outcome = digests.apply(delta, from: peer)
                if outcome == .behind { counters.gaps += 1 }
                let target = MapPosition(epoch: delta.epoch, sequence: delta.sequence, root: 0)
                follow(outcome, peer, target: target, at: now)
            case .moved(let position):
                guard isTracked(peer) else { return }
                follow(digests.observe(position, of: peer), peer, target: position, at: now)
            default: throw .invalid(field: "digest record")
            }
        } catch {
            malformed(peer, error)
        }
    }

    /// A digest is begun and kept up only for a member that is up: one that was forgotten would come back with a late
    /// record, and nobody would say that it is down.
    private func isTracked(_ peer: PeerID) -> Bool { peers[peer]?.isLive == true }

    mutating func direct(_ bytes: [UInt8], from peer: PeerID, at now: MonotonicInstant) {
        do throws(CodecError) {
            switch try DigestMessage(decoding: bytes) {
            case .buckets(let theirs): answer(theirs, peer)
            case .summaries(let summaries): observe(summaries, at: now)
            case .have(let request): effects.append(.asked(request, by: peer))
            case .haveAnswer(let answer): effects.append(.answered(answer, by: peer))
            default: throw .invalid(field: "digest datagram")
            }
        } catch {
            malformed(peer, error)
        }
    }

    /// One datagram of summaries of the buckets that differ; what does not fit has its turn next time.
    private mutating func answer(_ theirs: [UInt32], _ peer: PeerID) {
        let mine = bucketRoots()
        let differing = summaries().filter { summary in
            let bucket = Self.bucket(of: summary.owner)
            return mine[bucket] != theirs[bucket]
        }.sorted { $0.owner < $1.owner }
        guard !differing.isEmpty else { return }
        let count = min(differing.count, DigestMessage.summaries(fitting: settings.datagramBytesMax))
        let start = differing.count > count ? summaryOffset % differing.count : 0
        summaryOffset += count
        let chosen = (0..<count).map { differing[(start + $0) % differing.count] }
        effects.append(.direct(DigestMessage.summaries(chosen).encoded(), to: peer))
    }

    // MARK: Repair

    /// Notes that something of the digest of `peer` is missing.
    ///
    /// A little later it may have come by itself.
    mutating func scheduleRepair(
        _ peer: PeerID, target: MapPosition? = nil, isWhole: Bool = false, after delay: Duration,
        at now: MonotonicInstant
    ) {
        guard peers[peer]?.isLive == true else { return }
        var repair = peers[peer]?.repair ?? Repair(dueAt: now + delay, target: target)
        if repair.failures == 0, repair.fetch == nil { repair.dueAt = min(repair.dueAt, now + delay) }
        repair.isWhole = repair.isWhole || isWhole
        if let target, repair.target?.isBehind(target) ?? true { repair.target = target }
        peers[peer]?.repair = repair
    }

    mutating func follow(_ outcome: PeerDigests.Outcome, _ peer: PeerID, target: MapPosition?, at now: MonotonicInstant)
    {
        switch outcome {
        case .applied, .ignored: break
        case .behind:
            // Records of gossip overtake each other: the missing one is mostly on its way.
            scheduleRepair(peer, target: target, after: settings.period / 4, at: now)
        case .unusable(.unknown): scheduleRepair(peer, target: target, after: jitter(peer, within: settings.period / 2), at: now)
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

    /// Opens the streams that are due, those due longest first.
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
            guard fetches.count < Self.fetchesMax else { return }
            let former = fetch(from: peer)
            precondition(former == nil, "fetch \(former?.rawValue ?? 0) from \(peer) is not over")
            let request = repair.isWhole ? .everything : digests.request(to: peer)
            let id = open(peer, .request(request), isSummary: false)
            digests.beginFetch(from: peer)
            peers[peer]?.repair?.fetch = id
            peers[peer]?.repair?.isAnswered = false
        }
    }

    private func isNeeded(_ repair: Repair, _ peer: PeerID) -> Bool {
        guard !repair.isWhole, let position = digests.position(of: peer), let target = repair.target else {
            return true
        }
        return position.isBehind(target) || digests.views[peer]?.hasGap == true
    }

    private mutating func open(_ peer: PeerID, _ message: DigestMessage, isSummary: Bool) -> FetchID {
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

    // MARK: Answers

    mutating func fetched(_ id: FetchID, _ bytes: [UInt8], at now: MonotonicInstant) {
        guard let (peer, isSummary) = fetches[id] else { return }
        do throws(CodecError) {
            switch try DigestMessage(decoding: bytes) {
            case .pages(let answer) where !isSummary:
                if answer.isWhole, answer.isFirst { counters.wholeDigests += 1 }
                let outcome = digests.apply(answer, from: peer)
                if peers[peer]?.isLive == true { digests.setLive(peer, true) }
                if answer.isLast, outcome == .applied || outcome == .behind { peers[peer]?.repair?.isAnswered = true }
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
        guard repair.isAnswered else { return retry(peer, at: now) }
        // The owner itself has answered: what somebody else said of it before is settled, unless it is newer still.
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

    // MARK: Questions of others

    mutating func request(_ token: UInt64, _ bytes: [UInt8], at now: MonotonicInstant) {
        guard let message = try? DigestMessage(decoding: bytes) else {
            counters.malformed += 1
            effects.append(.answer(token: token, nil))
            return
        }
        switch message {
        case .request(let request):
            // Pages are as of the last delta.
            flush(at: now)
            let parts = own.answer(request, at: now)
            effects.append(.answer(token: token, parts.map { DigestMessage.pages($0).encoded() }))
        case .summaryRequest:
            let known = summaries().sorted { $0.owner < $1.owner }.prefix(DigestMessage.summariesMax)
            effects.append(.answer(token: token, [DigestMessage.summaries(Array(known)).encoded()]))
        default:
            counters.malformed += 1
            effects.append(.answer(token: token, nil))
        }
    }

    // MARK: Differences

    mutating func rootDiffers(_ peer: PeerID, at now: MonotonicInstant) {
        counters.rootDifferences += 1
        let period = settings.period
        if differences.lastAt.map({ now - $0 > period * 2 }) ?? true { differences.since = now }
        differences.lastAt = now
        if differences.askedAt.map({ now - $0 >= period / 4 }) ?? true {
            differences.askedAt = now
            effects.append(.direct(DigestMessage.buckets(bucketRoots()).encoded(), to: peer))
        }
        guard let since = differences.since, now - since > period * 2,
            differences.streamedAt.map({ now - $0 >= period * Self.streamPeriods }) ?? true
        else { return }
        differences.streamedAt = now
        _ = open(peer, .summaryRequest, isSummary: true)
    }

    mutating func observe(_ summaries: [MapSummary], at now: MonotonicInstant) {
        for summary in summaries where summary.owner != selfID && peers[summary.owner]?.isLive == true {
            follow(
                digests.observe(summary.position, of: summary.owner), summary.owner, target: summary.position, at: now)
        }
    }
}

/// Differing map roots, since when.
struct RootDifferences: Sendable {
    var since: MonotonicInstant?
    var lastAt: MonotonicInstant?
    var askedAt: MonotonicInstant?
    var streamedAt: MonotonicInstant?
}
