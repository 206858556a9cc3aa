package import CacheMap
package import ClusterModel
internal import Foundation
package import Gossip
package import Logging
package import Solver
internal import Tasks
internal import Wire

extension PeerService {
    /// Returns pages of cache-map digests.
    package static let digests = Self("digests")
}

/// The shell of the cache map: it feeds gossip records, datagrams, streams and a timer to `MapExchange` and performs
/// the effects.
package actor CacheMapShell: NodeComponent {
    /// Answers a peer's query for exact keys.
    package typealias QueryHandler = @Sendable (HaveQuery) -> HaveResponse

    /// Creates this node's `MapExchange` from the map key, the epoch, the cluster size and the last run's position.
    package typealias ExchangeMaker = @Sendable ([UInt8], UInt32, Int, SavedPosition?) throws -> MapExchange

    private static let fetchTimeout = Duration.seconds(60)
    private static let timer = "cache-map-timer"
    /// The capacity of the queue to the membership protocol, which drains it within milliseconds.
    private static let outgoingMax = 16_384

    private var exchange: MapExchange
    private let makeExchange: ExchangeMaker
    /// The boot IDs of the live members, which are replayed to a new exchange after a rekey.
    private var live: [PeerID: UInt64] = [:]
    private var clusterSize = 1
    private var queries: KeyQueryBatcher
    private let cluster: ClusterShell
    private let jobs: TaskRegistry
    private let savePath: String
    private let logger: Logger
    private let origin: ContinuousClock.Instant
    private let loadChanged: @Sendable () -> Void
    private var warnings = RateLimitedLog<String>()
    /// The events for the membership protocol, which are delivered in the order of the effects.
    private let (outgoing, outgoingFeed) = AsyncStream.makeStream(
        of: Membership.Event.self, bufferingPolicy: .bufferingOldest(outgoingMax))

    package init(
        exchange: MapExchange, makeExchange: @escaping ExchangeMaker, queries: KeyQueryBatcher, cluster: ClusterShell,
        jobs: TaskRegistry, savePath: String,
        origin: ContinuousClock.Instant, logger: Logger, loadChanged: @escaping @Sendable () -> Void
    ) {
        self.exchange = exchange
        self.makeExchange = makeExchange
        self.queries = queries
        self.cluster = cluster
        self.jobs = jobs
        self.savePath = savePath
        self.origin = origin
        self.logger = logger
        self.loadChanged = loadChanged
    }

    private var now: MonotonicInstant { MonotonicInstant(nanoseconds: (ContinuousClock.now - origin).nanoseconds) }

    package nonisolated func register(in services: inout PeerServiceRegistry) {
        services.register(.digests) { stream, _ in try await self.serve(stream) }
    }

    /// Starts to pass events to the membership protocol, until the jobs are stopped.
    package func start() async {
        outgoingFeed.yield(.mapRootChanged(exchange.mapRoot))
        jobs.start { [outgoing, cluster] in for await event in outgoing { await cluster.handle(event) } }
    }

    // MARK: View

    /// The number of keys that this node holds.
    package var keyCount: Int { exchange.own.count }

    /// The position of this node's digest and its key count at that position, for the cache summary.
    package var position: (epoch: UInt32, sequence: UInt32, count: Int) {
        (exchange.own.epoch, exchange.own.sequence, exchange.own.announcedKeyCount)
    }

    /// Counts the live peers whose digest is ahead of this node's copy, so that their newest results are not found yet.
    package func digestsBehind(_ members: [Member]) -> Int {
        members.count { member in
            guard member.isUp, member.id != cluster.selfID, member.cacheSummary.cacheKeys > 0 else { return false }
            guard let known = exchange.digests.position(of: member.id) else { return true }
            return (known.epoch, known.sequence) < (member.cacheSummary.mapEpoch, member.cacheSummary.mapSequence)
        }
    }

    package var counters: MapCounters { exchange.counters }

    /// The peers whose digest contains the key.
    ///
    /// Each is only a hint and must be confirmed.
    package func holders(of key: CacheKey) -> [PeerID] { exchange.digests.holders(of: key) }

    /// The holders of each of `keys`, in order.
    package func holders(of keys: [CacheKey]) -> [[PeerID]] { exchange.digests.holders(of: keys) }

    /// Returns the peers whose digest has not arrived yet, as after a start or a join.
    ///
    /// Each of them may hold any key.
    package func withoutDigest(among peers: [PeerID]) -> [PeerID] {
        peers.filter { exchange.digests.position(of: $0) == nil }
    }

    // MARK: Own keys

    /// Announces keys whose records are durable.
    package func add(_ entries: [MapEntry]) async {
        handle(.added(entries))
        loadChanged()
    }

    /// Records that these local results were just used, without waiting.
    package nonisolated func used(_ entries: [MapEntry]) {
        jobs.start { await self.handle(.used(entries)) }
    }

    /// Withdraws keys.
    ///
    /// Call it at least one protocol period before their records are deleted.
    package func remove(_ keys: [CacheKey]) async {
        handle(.removed(keys))
        loadChanged()
    }

    // MARK: Cluster

    /// Updates the live members, and drops the digest of one that is down.
    package func memberChanged(_ change: MemberChange) async {
        guard change.member.id != cluster.selfID else { return }
        clusterSize = cluster.livePeerIDs.count + 1
        live[change.member.id] = change.member.isUp ? change.member.bootID : nil
        handle(
            .member(
                change.member.id, isLive: change.member.isUp, bootID: change.member.bootID, clusterSize: clusterSize))
    }

    /// Switches to another map key, which changes the hashes of all digests.
    ///
    /// This node fetches its peers' digests again, and they fetch its digest under a new epoch.
    package func rekey(_ mapKey: [UInt8]) async {
        do {
            let fresh = try makeExchange(mapKey, exchange.own.epoch &+ 1, clusterSize, nil)
            // This cancels the fetches of the old exchange.
            for (peer, boot) in live.sorted(by: { $0.key < $1.key }) {
                handle(.member(peer, isLive: false, bootID: boot, clusterSize: clusterSize))
            }
            exchange = fresh.continuing(exchange)
        } catch {
            return logger.error("the cache map cannot use the new key", metadata: ["error": "\(error)"])
        }
        outgoingFeed.yield(.mapRootChanged(exchange.mapRoot))
        save(exchange.own.saved)
        for (peer, boot) in live.sorted(by: { $0.key < $1.key }) {
            handle(.member(peer, isLive: true, bootID: boot, clusterSize: clusterSize))
        }
        logger.notice("rebuilt the cache map with the cluster's map key")
        loadChanged()
    }

    /// Serves a peer that lacks parts of the digests.
    private nonisolated func serve(_ stream: any PeerStream) async throws {
        guard let message = try await stream.receive() else { return }
        guard let parts = await answer(message) else {
            throw PeerCallError.malformed("a digest message of the wrong kind")
        }
        for part in parts { try await stream.send(part) }
        await stream.finish()
    }

    private func answer(_ message: [UInt8]) -> [[UInt8]]? {
        var answer: [[UInt8]]?
        for effect in exchange.handle(.requested(token: 0, message), at: now) {
            if case .answer(_, let parts) = effect { answer = parts } else { perform(effect) }
        }
        return answer
    }

    // MARK: Exact queries

    /// Asks `peer` whether it holds a key, in a datagram that is shared with other queries.
    package func sendQuery(_ key: CacheKey, at peer: PeerID) async -> RecordSearch.Answer {
        await withCheckedContinuation { continuation in
            guard queries.add(key, peer, continuation) else { return }
            // The solver queries many keys at once; yielding lets them be batched.
            jobs.start {
                await Task.yield()
                await self.sendQueries(to: peer)
            }
        }
    }

    private func sendQueries(to peer: PeerID) {
        perform(queries.send(to: peer, at: now))
    }

    private func perform(_ effects: [HaveExchange.Effect]) {
        for effect in effects {
            switch effect {
            case .send(let request, let peer):
                outgoingFeed.yield(.sendDirect(DigestMessage.have(request).encoded(), to: peer))
                wakeForAnswer()
            case .answered(let id, let answer, let peer):
                let (confirmed, denied) = queries.finish(id, answer)
                handle(.answered(peer, confirmed: confirmed, denied: denied))
            case .unanswered(let id, _): queries.giveUp(id)
            }
        }
    }

    private func wakeForAnswer() {
        jobs.start {
            // If the node is stopping, the waiters are still resumed.
            try? await Task.sleep(for: HaveExchange.responseTimeout)
            await self.expireQueries()
        }
    }

    private func expireQueries() { perform(queries.exchange.expire(at: now)) }

    /// Handles a peer's datagram; `answer` responds if it is a query.
    package func receive(_ datagram: [UInt8], from peer: PeerID, answer: @escaping QueryHandler) {
        for effect in exchange.handle(.direct(datagram, from: peer), at: now) {
            guard case .asked(let request, _) = effect else {
                perform(effect)
                continue
            }
            jobs.start { [outgoingFeed] in
                outgoingFeed.yield(.sendDirect(DigestMessage.haveResponse(answer(request)).encoded(), to: peer))
            }
        }
    }

    // MARK: Effects

    /// Passes an event to the protocol, such as a record that arrived by gossip.
    package func handle(_ event: MapExchange.Event) {
        for effect in exchange.handle(event, at: now) { perform(effect) }
    }

    private func perform(_ effect: MapExchange.Effect) {
        switch effect {
        case .publish(let bytes, let isUrgent): outgoingFeed.yield(.publish(bytes, isUrgent: isUrgent))
        case .direct(let bytes, let peer): outgoingFeed.yield(.sendDirect(bytes, to: peer))
        case .rootChanged(let root): outgoingFeed.yield(.mapRootChanged(root))
        case .fetch(let id, let peer, let message):
            jobs.start(Self.name(id)) { await self.fetch(id, from: peer, message) }
        case .abandon(let id): jobs.cancel(Self.name(id))
        case .answer, .asked: break
        case .save(let position): save(position)
        case .wake(let instant): wake(at: instant)
        case .answered(let answer, let peer): perform(queries.exchange.answered(answer, by: peer))
        case .notice(let notice): log(notice)
        }
    }

    private func log(_ notice: MapWarning) {
        func log(_ level: Logger.Level, _ text: String, _ metadata: Logger.Metadata) {
            warnings.log(text, to: logger, level, text, metadata)
        }
        switch notice {
        case .malformed(let peer, let error):
            log(.warning, "dropped a malformed cache announcement", ["from": "\(peer)", "error": "\(error)"])
        case .refused(let peer):
            log(.warning, "refused a cache digest with missing or too many pages", ["from": "\(peer)"])
        case .damaged(let peer):
            log(.info, "fetching a cache digest again: it differs from its owner's", ["of": "\(peer)"])
        case .unreliable(let peer):
            log(.info, "fetching a cache digest again: its owner denied too many keys", ["of": "\(peer)"])
        }
    }

    private static func name(_ id: MapExchange.FetchID) -> String { "cache-map-fetch-\(id.rawValue)" }

    private func fetch(_ id: MapExchange.FetchID, from peer: PeerID, _ message: [UInt8]) async {
        do {
            try await cluster.withStream(.digests, to: peer, timeout: Self.fetchTimeout) { stream in
                try await stream.send(message)
                await stream.finish()
                while let part = try await stream.receive() { await self.handle(.fetched(id, part)) }
            }
        } catch {
            logger.debug("cannot fetch a cache digest", metadata: ["from": "\(peer)", "error": "\(error)"])
        }
        handle(.fetchEnded(id))
    }

    private func wake(at instant: MonotonicInstant) {
        let deadline = origin + .nanoseconds(instant.nanoseconds)
        jobs.cancel(Self.timer)
        jobs.start(Self.timer) {
            // The sleep fails if another wake has replaced this one.
            if (try? await Task.sleep(until: deadline, clock: .continuous)) != nil { await self.handle(.timer) }
        }
    }

    private func save(_ position: SavedPosition) {
        do {
            try Data(position.encoded()).write(to: URL(fileURLWithPath: savePath), options: .atomic)
        } catch {
            // The next start begins a new epoch, which costs a fetch by each peer.
            logger.warning("cannot write the cache map's position", metadata: ["error": "\(error)"])
        }
    }

    /// Reads the last run's position; nil starts a new epoch.
    package static func saved(_ path: String) -> SavedPosition? {
        FileManager.default.contents(atPath: path).flatMap { try? SavedPosition(decoding: [UInt8]($0)) }
    }
}
