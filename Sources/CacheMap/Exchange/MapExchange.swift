package import ClusterModel

/// Replicates all nodes' digests to all nodes, as a state machine over gossip and streams.
///
/// Pass each event with the current time, and perform the effects in order. Deltas spread by gossip, and missing ones
/// are fetched from their owner. Pings and acks carry a root over all digests, which detects unnoticed losses. The
/// state machine is deterministic. `Protocol.md` describes the messages, states and invariants.
package struct MapExchange: Sendable {
    package struct Settings: Sendable {
        /// The membership protocol's period T.
        package var period: Duration = .seconds(1)
        /// The maximum payload of a datagram.
        package var datagramBytesMax = 1_000
        package init() {}
    }

    /// The minimum time for which changes are batched, unless they fill a delta or their result was expensive.
    ///
    /// Every member receives every delta, so the delay grows with the cluster to keep traffic bounded.
    static let flushDelayMin: Duration = .seconds(1)
    static let flushDelayMax: Duration = .seconds(5)
    /// The largest cluster that uses the minimum delay.
    static let flushMembers = 16
    /// The result of a step that took at least this many seconds is announced at once.
    static let urgentCost = 10.0
    /// The maximum number of concurrent fetches; there is at most one per owner.
    static let fetchesMax = 8
    /// A flush with more deltas is not gossiped.
    ///
    /// Peers then fetch pages or deltas, whichever is smaller.
    static let gossipedDeltasMax = 128
    /// The number of periods for which the cluster size must differ before pages are rebuilt.
    ///
    /// Up to `resizeSpreadPeriods` are added as jitter, so that nodes do not all rebuild at once.
    static let resizePeriods = 5
    static let resizeSpreadPeriods = 10
    /// The minimum number of periods between stream comparisons for a persistent root difference.
    static let streamPeriods = 8
    /// The largest cluster in which a stream comparison requests all summaries, and removals are not urgent.
    ///
    /// In a larger one, deltas in flight make roots differ most of the time, so the repair of a lost delta is slow.
    static let smallClusterMembers = 128
    /// The maximum backoff exponent: a failed fetch is retried after T, 2 T, and so on up to 2 to this power times T.
    static let backoffMax = 4
    /// The largest cluster in which a new member's digest is fetched at once.
    ///
    /// In a larger one, a datagram first asks for its position, because new nodes are mostly empty and each fetch needs
    /// a link. The question is repeated after T / 2, T, 2 T and so on: the member may be busy, or not know this node.
    static let immediateFetchMembers = 16
    static let positionQueriesMax = 7

    package struct Peer: Sendable {
        var isLive = false
        var bootID: UInt64 = 0
        /// The time at which the peer went down, if it is not live.
        var downSince = MonotonicInstant.zero
        var repair: Repair?
    }

    /// A pending repair of a peer's digest.
    struct Repair: Sendable {
        var dueAt: MonotonicInstant
        /// The minimum position of the owner's digest; nil if unknown.
        var target: MapPosition?
        var isWhole = false
        /// The number of datagrams that may still ask for the owner's position instead of a fetch.
        var queriesLeft = 0
        var failures = 0
        var fetch: FetchID?
        /// Whether the last part of the response has arrived.
        var isComplete = false
    }

    package let selfID: PeerID
    let settings: Settings
    package internal(set) var own: CacheMapDigest
    package var digests: PeerDigests
    package internal(set) var counters = MapCounters()
    package var peers: [PeerID: Peer] = [:]
    /// The peer of each outgoing stream, and whether it fetches summaries.
    var fetches: [FetchID: (peer: PeerID, isSummary: Bool)] = [:]
    var fetchCount: UInt64 = 0
    var effects: [Effect] = []

    var flushAt: MonotonicInstant?
    var isUrgent = false
    var clusterSize = 1
    var resizeAt: MonotonicInstant?
    var differences = RootDifferences()
    var summaryOffset = 0
    /// The root over this node's replicas of all live nodes' digests.
    ///
    /// Two nodes with equal replicas have equal roots.
    package private(set) var mapRoot: UInt32
    private var wakeAt: MonotonicInstant?

    package init(selfID: PeerID, own: CacheMapDigest, hashKey: MapHashKey, settings: Settings = Settings()) {
        self.selfID = selfID
        self.own = own
        self.settings = settings
        digests = PeerDigests(hashKey: hashKey)
        mapRoot = own.position.isInitial ? 0 : own.position.contribution(of: selfID)
    }

    /// Returns this exchange with the counters and fetch numbers of the one that it replaces, whose responses may still
    /// arrive.
    package func continuing(_ former: MapExchange) -> MapExchange {
        var next = self
        next.counters = former.counters
        next.fetchCount = former.fetchCount
        return next
    }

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
            guard own.hasChanges else { break }
            // The stale keys of a cache mount can hide writes; the many keys of a garbage collection are only hints.
            if clusterSize > Self.smallClusterMembers, own.changedBytes < own.settings.pageBytes { isUrgent = true }
            // Removals are announced before anything is deleted.
            flush(at: now)
        case .delivered(let bytes, let peer): deliver(bytes, from: peer, at: now)
        case .direct(let bytes, let peer): direct(bytes, from: peer, at: now)
        case .rootDiffers(let peer): rootDiffers(peer, at: now)
        case .member(let peer, let isLive, let bootID, let size):
            setMember(peer, isLive: isLive, bootID: bootID, clusterSize: size, at: now)
            follow(clusterSize: size, at: now)
        case .fetched(let id, let bytes): fetched(id, bytes, at: now)
        case .fetchEnded(let id): fetchEnded(id, at: now)
        case .requested(let token, let bytes): request(token, bytes, at: now)
        case .timer:
            wakeAt = nil
            if let due = flushAt, due <= now { flush(at: now) }
            if let due = resizeAt, due <= now { resize(at: now) }
        case .answered(let peer, let confirmed, let denied):
            if digests.record(confirmed: confirmed, denied: denied, by: peer) {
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

    /// Announces the pending changes.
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

    private mutating func setMember(
        _ peer: PeerID, isLive: Bool, bootID: UInt64, clusterSize: Int, at now: MonotonicInstant
    ) {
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
        guard isLive else { return }
        scheduleRepair(peer, after: jitter(peer, within: settings.period / 2), at: now)
        if before.repair == nil, clusterSize > Self.immediateFetchMembers {
            peers[peer]?.repair?.queriesLeft = Self.positionQueriesMax
        }
    }

    /// Drops the member that has been down longest, with its digest; returns false if all are live.
    ///
    /// Otherwise members whose identity lasted for only one start would fill the table permanently.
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

    /// Returns a deterministic delay that differs for each pair of node and peer.
    func jitter(_ peer: PeerID, within limit: Duration) -> Duration {
        let share = SplitMix64.mix(peer.rawValue ^ SplitMix64.mix(selfID.rawValue)) >> 44
        return .nanoseconds(Int64(Double(share) / Double(1 << 20) * Double(limit.nanoseconds)))
    }

    // MARK: Root and timer

    private mutating func updateRoot() {
        let fresh = bucketRoots().reduce(0, ^)
        guard fresh != mapRoot else { return }
        mapRoot = fresh
        effects.append(.rootChanged(fresh))
    }

    /// Returns the roots of all live nodes' digests, bucketed by the owner's mixed id.
    func bucketRoots(count: Int = DigestMessage.bucketCount) -> [UInt32] {
        var roots = [UInt32](repeating: 0, count: count)
        for summary in summaries() where !summary.position.isInitial {
            roots[Self.bucket(of: summary.owner, count: count)] ^= summary.position.contribution(of: summary.owner)
        }
        return roots
    }

    static func bucket(of owner: PeerID, count: Int = DigestMessage.bucketCount) -> Int {
        Int(SplitMix64.mix(owner.rawValue) % UInt64(count))
    }

    /// Returns the known positions of all live nodes, including this one, in no particular order.
    func summaries() -> [MapSummary] {
        var known = digests.views.compactMap { owner, view in
            view.isUsable ? MapSummary(owner: owner, position: view.position) : nil
        }
        known.append(MapSummary(owner: selfID, position: own.position))
        return known
    }

    /// Returns the summaries of the buckets whose roots differ from a peer's, ordered by owner.
    private func summaries(differingFrom theirs: [UInt32]) -> [MapSummary] {
        let mine = bucketRoots(count: theirs.count)
        return summaries().filter { summary in
            let bucket = Self.bucket(of: summary.owner, count: theirs.count)
            return mine[bucket] != theirs[bucket]
        }.sorted { $0.owner < $1.owner }
    }

    private mutating func scheduleWake(at now: MonotonicInstant) {
        var dueTimes: [MonotonicInstant] = [flushAt, resizeAt].compactMap(\.self)
        if fetches.count < Self.fetchesMax {
            for peer in peers.values {
                if let repair = peer.repair, repair.fetch == nil { dueTimes.append(repair.dueAt) }
            }
        }
        guard let soonest = dueTimes.min(), soonest != wakeAt else { return }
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

    /// Whether the peer's digest is tracked, which requires a live member.
    ///
    /// Otherwise a late record could bring back a dropped member, and no event would ever mark it as down.
    private func isTracked(_ peer: PeerID) -> Bool { peers[peer]?.isLive == true }

    mutating func direct(_ bytes: [UInt8], from peer: PeerID, at now: MonotonicInstant) {
        do throws(CodecError) {
            switch try DigestMessage(decoding: bytes) {
            case .buckets(let theirs): answer(theirs, peer)
            case .summaries(let summaries):
                observe(summaries, at: now)
                if let reported = summaries.first(where: { $0.owner == peer }) {
                    positionReported(reported.position, by: peer, at: now)
                }
            case .summaryRequest:
                let summary = MapSummary(owner: selfID, position: own.position)
                effects.append(.direct(DigestMessage.summaries([summary]).encoded(), to: peer))
            case .have(let request): effects.append(.asked(request, by: peer))
            case .haveResponse(let answer): effects.append(.answered(answer, by: peer))
            default: throw .invalid(field: "digest datagram")
            }
        } catch {
            malformed(peer, error)
        }
    }

    /// Sends one datagram with summaries of the buckets that differ.
    ///
    /// Summaries that do not fit are sent next time.
    private mutating func answer(_ theirs: [UInt32], _ peer: PeerID) {
        let differing = summaries(differingFrom: theirs)
        guard !differing.isEmpty else { return }
        let count = min(differing.count, DigestMessage.summaries(fitting: settings.datagramBytesMax))
        let start = differing.count > count ? summaryOffset % differing.count : 0
        summaryOffset += count
        let chosen = (0..<count).map { differing[(start + $0) % differing.count] }
        effects.append(.direct(DigestMessage.summaries(chosen).encoded(), to: peer))
    }

    // MARK: Requests of peers

    mutating func request(_ token: UInt64, _ bytes: [UInt8], at now: MonotonicInstant) {
        switch try? DigestMessage(decoding: bytes) {
        case .request(let request):
            // Pages must reflect the last delta.
            flush(at: now)
            let parts = own.answer(request, at: now)
            effects.append(.answer(token: token, parts.map { DigestMessage.pages($0).encoded() }))
        case .buckets(let theirs):
            let differing = DigestMessage.summaries(summaries(differingFrom: theirs))
            effects.append(.answer(token: token, [differing.encoded()]))
        case .summaryRequest:
            let known = summaries().sorted { $0.owner < $1.owner }.prefix(DigestMessage.summariesMax)
            effects.append(.answer(token: token, [DigestMessage.summaries(Array(known)).encoded()]))
        default:
            counters.malformed += 1
            effects.append(.answer(token: token, nil))
        }
    }

    // MARK: Root differences

    mutating func rootDiffers(_ peer: PeerID, at now: MonotonicInstant) {
        counters.rootDifferences += 1
        let period = settings.period
        if differences.lastAt.map({ now - $0 > period * 2 }) ?? true { differences.since = now }
        differences.lastAt = now
        if differences.bucketsSentAt.map({ now - $0 >= period / 4 }) ?? true {
            differences.bucketsSentAt = now
            effects.append(.direct(DigestMessage.buckets(bucketRoots()).encoded(), to: peer))
        }
        guard let since = differences.since, now - since > period * 2,
            differences.streamedAt.map({ now - $0 >= period * Self.streamPeriods }) ?? true
        else { return }
        differences.streamedAt = now
        let request: DigestMessage =
            clusterSize > Self.smallClusterMembers
            ? .buckets(bucketRoots(count: DigestMessage.streamBucketCount)) : .summaryRequest
        _ = open(peer, request, isSummary: true)
    }

    mutating func observe(_ summaries: [MapSummary], at now: MonotonicInstant) {
        for summary in summaries where summary.owner != selfID && isTracked(summary.owner) {
            follow(
                digests.observe(summary.position, of: summary.owner), summary.owner, target: summary.position, at: now)
        }
    }
}

/// Timestamps that rate-limit the handling of differing map roots.
struct RootDifferences: Sendable {
    var since: MonotonicInstant?
    var lastAt: MonotonicInstant?
    var bucketsSentAt: MonotonicInstant?
    var streamedAt: MonotonicInstant?
}
