package import CacheMap
package import ClusterModel
package import Gossip
internal import OCI

/// A cluster whose nodes keep cache maps: real `Membership` and `MapExchange` state machines on one simulated network.
package struct CacheMapSimulation: Sendable {
    private enum ScheduledEvent: Sendable {
        case wake(node: Int, number: UInt64)
        case request(requester: Int, MapExchange.FetchID, to: Int, [UInt8])
        case part(requester: Int, MapExchange.FetchID, [UInt8])
        case ended(requester: Int, MapExchange.FetchID)
    }

    /// A key whose spread is watched.
    package struct Watch: Sendable {
        package let owner: Int
        package let key: CacheKey
        package let since: MonotonicInstant
        /// The time at which each other node learned of the key, in order.
        package fileprivate(set) var known: [Duration] = []
        fileprivate var missing: Set<Int>
    }

    /// The maximum time between two deliveries of upcalls from the membership.
    private static let quantum: Duration = .microseconds(500)
    /// The rate of a stream: a tenth of a gigabit link.
    private static let streamBytesPerSecond = 12_500_000.0
    private static let connectTimeout: Duration = .seconds(1)
    /// The epoch of a node's first digest, and its increment per restart.
    ///
    /// In the product, epochs are Unix seconds.
    private static let epochStep: UInt32 = 1_000

    package private(set) var cluster: ClusterSimulation
    package private(set) var exchanges: [MapExchange] = []
    /// The keys that each node holds, with the time of their announcement; independent of the protocol's state.
    package private(set) var held: [[Int: MonotonicInstant]] = []
    /// The keys that each node removed, with the time of their removal.
    package private(set) var removed: [[Int: MonotonicInstant]] = []
    /// The first epoch of each node's digest in its current boot.
    package internal(set) var bootEpochs: [UInt32] = []
    package private(set) var watches: [Watch] = []
    package private(set) var streamBytes = 0
    private(set) var streamMessages = 0
    package private(set) var notices: [MapWarning] = []
    private var wakes: [UInt64] = []
    private var heap = EventHeap<ScheduledEvent>()
    private let digestSettings: CacheMapDigest.Settings
    private let hashKey: MapHashKey

    package init?(seed: UInt64, configuration: GossipConfiguration, digest: CacheMapDigest.Settings) {
        guard let hashKey = MapHashKey(bytes: [UInt8](repeating: 7, count: 16)) else { return nil }
        cluster = ClusterSimulation(seed: seed, configuration: configuration)
        cluster.keepsUpcalls = true
        digestSettings = digest
        self.hashKey = hashKey
    }

    package var now: MonotonicInstant { cluster.now }
    package var network: SimulatedNetwork {
        get { cluster.network }
        set { cluster.network = newValue }
    }

    /// Returns a distinct key for each number, without the cost of SHA-256.
    package static func key(_ number: Int) -> CacheKey {
        var bytes: [UInt8] = []
        for word in 0..<4 {
            let mixed = SplitMix64.mix(UInt64(number) &* 4 &+ UInt64(word) &+ 1)
            for shift in stride(from: 56, through: 0, by: -8) {
                bytes.append(UInt8(truncatingIfNeeded: mixed >> UInt64(shift)))
            }
        }
        return CacheKey(Digest(bytes: bytes) ?? Digest.of(bytes))
    }

    // MARK: Script

    /// Starts a node that holds `keys` and joins through node 0.
    package mutating func start(holding keys: [Int], clusterSize: Int) throws(GossipConfigurationError) {
        let node = exchanges.count
        appendNode(holding: keys, clusterSize: clusterSize)
        _ = try cluster.start(seeds: node == 0 ? [] : [0])
        cluster.tell(node, .mapRootChanged(exchanges[node].mapRoot))
        takeUpcalls()
    }

    /// Starts a cluster in which every node has all digests already.
    ///
    /// One reader fetches them, and the nodes get copies of its replicas; for each to fetch them would take minutes.
    mutating func startFormed(_ count: Int, keysPerNode keys: Int) throws(GossipConfigurationError) {
        cluster.keepsObservations = false
        try cluster.startFormed(count)
        var (reader, time) = (exchange(of: count, holding: [], epoch: Self.epochStep, clusterSize: count), now)
        for node in 0..<count {
            appendNode(holding: Array(node * keys..<(node + 1) * keys), clusterSize: count)
            let joined = MapExchange.Event.member(
                ClusterSimulation.id(of: node), isLive: true, bootID: 1, clusterSize: 2)
            var effects = reader.handle(joined, at: time)
            time = time + cluster.configuration.period
            effects += reader.handle(.timer, at: time)
            for case .fetch(let id, _, let request) in effects {
                for case .answer(_, let parts?) in exchanges[node].handle(.requested(token: 0, request), at: now) {
                    for part in parts { _ = reader.handle(.fetched(id, part), at: time) }
                }
                _ = reader.handle(.fetchEnded(id), at: time)
            }
        }
        for node in 0..<count {
            let id = ClusterSimulation.id(of: node)
            (exchanges[node].peers, exchanges[node].digests) = (reader.peers.filter { $0.key != id }, reader.digests)
            exchanges[node].digests.forget(id)
            handle(.member(id, isLive: true, bootID: 1, clusterSize: count), by: node)
        }
        precondition(isInStep, "the reader has \(reader.digests.usableCount) of \(count) digests")
    }

    private mutating func appendNode(holding keys: [Int], clusterSize: Int) {
        let node = exchanges.count
        exchanges.append(exchange(of: node, holding: keys, epoch: Self.epochStep, clusterSize: clusterSize))
        bootEpochs.append(Self.epochStep)
        held.append(Dictionary(uniqueKeysWithValues: keys.map { ($0, cluster.now) }))
        removed.append([:])
        wakes.append(0)
    }

    /// Restarts a crashed node with a new boot id.
    ///
    /// It keeps its keys, except those in `lost`.
    package mutating func restart(
        _ node: Int, losing lost: [Int], clusterSize: Int
    ) throws(GossipConfigurationError) {
        for key in lost where held[node].removeValue(forKey: key) != nil { removed[node][key] = cluster.now }
        let epoch = exchanges[node].own.epoch + Self.epochStep
        let fresh = exchange(of: node, holding: held[node].keys.sorted(), epoch: epoch, clusterSize: clusterSize)
        exchanges[node] = fresh.continuing(exchanges[node])
        bootEpochs[node] = epoch
        // Invalidate the timers of the previous process.
        wakes[node] += 1
        try cluster.restart(node, seeds: [node == 0 ? 1 : 0])
        cluster.tell(node, .mapRootChanged(exchanges[node].mapRoot))
        takeUpcalls()
    }

    private func exchange(of node: Int, holding keys: [Int], epoch: UInt32, clusterSize: Int) -> MapExchange {
        var settings = digestSettings
        settings.pageBytes = min(settings.pageBytes, cluster.configuration.datagramBytesMax - Self.recordOverhead)
        var exchange = MapExchange.Settings()
        exchange.period = cluster.configuration.period
        exchange.datagramBytesMax = settings.pageBytes
        return MapExchange(
            selfID: ClusterSimulation.id(of: node),
            own: CacheMapDigest(
                epoch: epoch, hashKey: hashKey, clusterSize: clusterSize,
                entries: keys.map { MapEntry(key: Self.key($0), cost: 1, lastUsed: 0) }, settings: settings),
            hashKey: hashKey, settings: exchange)
    }

    /// The frame, origin, boot id and sequence number of a user record.
    private static let recordOverhead = 3 + 20

    package mutating func add(_ keys: [Int], at node: Int, cost: Double, isWatched: Bool = false) {
        for key in keys { held[node][key] = cluster.now }
        if isWatched {
            let others = Set(cluster.running).subtracting([node])
            for key in keys {
                watches.append(Watch(owner: node, key: Self.key(key), since: cluster.now, missing: others))
            }
        }
        handle(.added(keys.map { MapEntry(key: Self.key($0), cost: cost, lastUsed: 0) }), by: node)
    }

    package mutating func remove(_ keys: [Int], at node: Int) {
        for key in keys where held[node].removeValue(forKey: key) != nil { removed[node][key] = cluster.now }
        handle(.removed(keys.map(Self.key)), by: node)
    }

    /// Adds a key without announcing it, to test the checker.
    package mutating func forgetToAnnounce(_ key: Int, at node: Int) { held[node][key] = cluster.now }

    /// Removes keys without announcing it, to test the checker.
    package mutating func forgetToRemove(_ keys: [Int], at node: Int) {
        for key in keys where held[node].removeValue(forKey: key) != nil { removed[node][key] = cluster.now }
    }

    package mutating func crash(_ node: Int, isHostDown: Bool = false) { cluster.crash(node, isHostDown: isHostDown) }

    package mutating func run(for duration: Duration) {
        let end = cluster.now + duration
        while cluster.now < end {
            let due = min(heap.nextAt ?? end, cluster.now + Self.quantum, end)
            cluster.run(for: max(.zero, due - cluster.now))
            takeUpcalls()
            while let at = heap.nextAt, at <= cluster.now, let (_, scheduled) = heap.next() { process(scheduled) }
        }
    }

    /// Runs until the condition holds, checking every 50 ms; returns the time taken, or nil after `limit`.
    package mutating func run(within limit: Duration, until condition: (CacheMapSimulation) -> Bool) -> Duration? {
        let begin = cluster.now
        while !condition(self) {
            guard cluster.now - begin < limit else { return nil }
            run(for: .milliseconds(50))
        }
        return cluster.now - begin
    }

    // MARK: Views

    /// Whether every running node knows the current position of every other node's digest.
    package var isInStep: Bool { cluster.running.allSatisfy { isInStep(with: $0) } }

    /// Whether every other running node knows the current position of the digest of `owner`.
    package func isInStep(with owner: Int) -> Bool {
        let position = exchanges[owner].own.position
        if position.root == 0, position.sequence == 0 { return true }
        let id = ClusterSimulation.id(of: owner)
        return cluster.running.allSatisfy { $0 == owner || exchanges[$0].digests.position(of: id) == position }
    }

    /// Returns the digest of `owner` as a new reader would fetch it now.
    func fetched(from owner: Int) -> PeerDigests {
        var own = exchanges[owner].own
        _ = own.flush(at: cluster.now)
        var replica = PeerDigests(hashKey: hashKey)
        for part in own.answer(.everything, at: cluster.now) {
            _ = replica.apply(part, from: ClusterSimulation.id(of: owner))
        }
        return replica
    }

    package var datagramBytes: Int { cluster.nodes.reduce(0) { $0 + $1.bytesSent } }
    package var datagrams: Int { cluster.nodes.reduce(0) { $0 + $1.datagramsSent } }

    package func mayHold(_ reader: Int, _ owner: Int, _ key: CacheKey) -> Bool {
        exchanges[reader].digests.mayHold(ClusterSimulation.id(of: owner), key)
    }

    // MARK: Events

    private mutating func takeUpcalls() {
        var upcalls = cluster.takeUpcalls()
        while !upcalls.isEmpty {
            for upcall in upcalls { take(upcall) }
            upcalls = cluster.takeUpcalls()
        }
    }

    private mutating func take(_ upcall: ClusterSimulation.Upcall) {
        let node = upcall.node
        guard exchanges.indices.contains(node) else { return }
        switch upcall.kind {
        case .delivered(let bytes, let peer):
            handle(.delivered(bytes, from: peer), by: node)
            updateWatches(node)
        case .direct(let bytes, let peer): handle(.direct(bytes, from: peer), by: node)
        case .mapRootDiffers(let peer): handle(.rootDiffers(peer), by: node)
        case .changed(let change):
            guard change.member.id != ClusterSimulation.id(of: node) else { return }
            handle(
                .member(
                    change.member.id, isLive: change.member.isUp, bootID: change.member.bootID,
                    clusterSize: cluster.nodes[node].membership.upCount), by: node)
        }
    }

    private mutating func process(_ scheduled: ScheduledEvent) {
        switch scheduled {
        case .wake(let node, let number):
            guard wakes[node] == number else { return }
            handle(.timer, by: node)
        case .request(let requester, let id, let target, let bytes): serve(requester, id, target, bytes)
        case .part(let requester, let id, let bytes):
            handle(.fetched(id, bytes), by: requester)
            updateWatches(requester)
        case .ended(let requester, let id): handle(.fetchEnded(id), by: requester)
        }
    }

    private mutating func handle(_ event: MapExchange.Event, by node: Int) {
        guard cluster.nodes[node].isRunning else { return }
        for effect in exchanges[node].handle(event, at: cluster.now) { perform(effect, by: node) }
    }

    private mutating func perform(_ effect: MapExchange.Effect, by node: Int) {
        switch effect {
        case .publish(let bytes, let isUrgent): cluster.tell(node, .publish(bytes, isUrgent: isUrgent))
        case .direct(let bytes, let peer): cluster.tell(node, .sendDirect(bytes, to: peer))
        case .rootChanged(let root): cluster.tell(node, .mapRootChanged(root))
        case .wake(let instant):
            wakes[node] += 1
            heap.plan(.wake(node: node, number: wakes[node]), at: max(cluster.now, instant))
        case .fetch(let id, let peer, let bytes):
            streamBytes += bytes.count
            streamMessages += 1
            guard let target = exchanges.indices.first(where: { ClusterSimulation.id(of: $0) == peer }) else { return }
            heap.plan(.request(requester: node, id, to: target, bytes), at: cluster.now + cluster.network.streamDelay())
        case .notice(let notice): notices.append(notice)
        case .abandon, .answer, .save, .asked, .answered: break
        }
    }

    private mutating func serve(_ requester: Int, _ id: MapExchange.FetchID, _ target: Int, _ bytes: [UInt8]) {
        guard cluster.nodes[target].isRunning, cluster.network.connects(requester, to: target),
            cluster.network.connects(target, to: requester)
        else { return heap.plan(.ended(requester: requester, id), at: cluster.now + Self.connectTimeout) }
        var at = cluster.now + cluster.network.streamDelay()
        for effect in exchanges[target].handle(.requested(token: 0, bytes), at: cluster.now) {
            guard case .answer(_, let parts) = effect else {
                perform(effect, by: target)
                continue
            }
            for part in parts ?? [] {
                streamBytes += part.count
                streamMessages += 1
                at = at + .nanoseconds(Int64(Double(part.count) / Self.streamBytesPerSecond * 1e9))
                heap.plan(.part(requester: requester, id, part), at: at)
            }
        }
        heap.plan(.ended(requester: requester, id), at: at)
    }

    /// Records which watched keys `node` has learned of.
    private mutating func updateWatches(_ node: Int) {
        for index in watches.indices where watches[index].missing.contains(node) {
            guard mayHold(node, watches[index].owner, watches[index].key) else { continue }
            watches[index].missing.remove(node)
            watches[index].known.append(cluster.now - watches[index].since)
        }
    }
}
