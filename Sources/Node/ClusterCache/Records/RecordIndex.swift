package import CacheMap
package import CacheRecords
package import Cluster
package import ClusterModel
internal import Gossip
internal import Interfaces
package import Logging
package import OCI
package import Snapshots
package import Solver
internal import Synchronization
internal import Tasks
package import Telemetry

/// Finds the record of a cache key: in this node's store, else with a peer whose digest has the key.
///
/// A hit in a peer's Bloom digest is a hint; only the peer's own answer counts (DESIGN promise P6).
package final class RecordIndex: RecordProvider {
    /// What a peer is told of stays so long: time to decide, to open a stream, and for the first request.
    package static let leaseTTL = Duration.seconds(30)

    private let store: RecordStore
    private let snapshots: SnapshotStore
    private let digests: CacheMapShell
    private let dialer: any PeerDialer
    private let counters: RuntimeCounters
    /// The node's.
    package var meters: MetricCounters { counters.meters }
    private let logger: Logger
    private let leases = Mutex(LeaseTable())
    private let uses = Mutex(UseThrottle())
    /// Says which records are obsolete; those are neither found nor stored.
    package let invalidations: Invalidations
    /// One datagram each, for every step of a build that has moved or that comes before the digests.
    private static let queriedWithoutHintMax = 32

    package init(
        store: RecordStore, snapshots: SnapshotStore, digests: CacheMapShell, invalidations: Invalidations,
        dialer: any PeerDialer, counters: RuntimeCounters, logger: Logger
    ) {
        self.store = store
        self.snapshots = snapshots
        self.digests = digests
        self.invalidations = invalidations
        self.dialer = dialer
        self.counters = counters
        self.logger = logger
    }

    /// This node's own record, if it is valid and all layers of its outputs are here.
    package func local(_ key: CacheKey) -> FoundRecord? {
        localOrKeyOnly(key).flatMap { $0.isKeyOnly ? nil : $0 }
    }

    /// The same, or a record that has only the key.
    package func localOrKeyOnly(_ key: CacheKey) -> FoundRecord? {
        let record: CacheRecord?
        do {
            record = try store.record(for: key)
        } catch {
            logger.error("cannot read a cache record", metadata: ["key": "\(key)", "error": "\(error)"])
            return nil
        }
        guard let record else { return nil }
        let layers = record.outputs.layers
        guard layers.allSatisfy({ snapshots.contains($0.id) }) else { return nil }
        guard leases.withLock({ leases in !layers.contains { leases.isEvicting($0.id) } }) else { return nil }
        let found = FoundRecord(record, holders: [dialer.selfID])
        return record.key != record.canonicalKey || isValid(found) ? found : nil
    }

    /// Whether none of the runs that a record relies on was refreshed or revoked.
    ///
    /// A record under the key of one build (`StepRequest.keyInBuild`) is exempt: that build needs it after a failover.
    package func isValid(_ record: FoundRecord) -> Bool {
        let table = invalidations.table
        return table.isValid(record.result.lineage) && table.isValid(record.reads)
    }

    /// Invalidates, on all nodes, the results of these keys and everything derived from them.
    ///
    /// Running builds make the results again. Returns when all live nodes know, after 10 s at most.
    package func revoke(_ keys: [CacheKey]) async {
        guard !keys.isEmpty else { return }
        let generation = invalidations.nextGeneration()
        await invalidations.publish(keys.map { Invalidation(key: $0, generation: generation, holder: nil) })
        await invalidations.flush()
    }

    /// The bytes of the layers of this node's own record, for a peer that may come for it.
    package func bytes(of key: CacheKey) -> UInt64? {
        guard let record = localOrKeyOnly(key) else { return nil }
        recordUse(of: key)
        return UInt64(clamping: record.result.outputs.layers.totalBytes)
    }

    /// This node's own record for a peer; its layers stay here until the lease expires or `owner` releases it.
    package func lease(_ key: CacheKey, to owner: String) -> FoundRecord? {
        guard let record = localOrKeyOnly(key) else { return nil }
        let layers = record.result.outputs.layers.map(\.id)
        guard leases.withLock({ $0.grant(layers, to: owner, at: Self.now) }) else { return nil }
        recordUse(of: key)
        return record
    }

    /// Notes that a record of this node was used, under all its keys: what was used lately is collected last, and
    /// published first.
    private func recordUse(of key: CacheKey) {
        let now = UnixTime.seconds
        guard uses.withLock({ $0.isDue(key, at: now) }) else { return }
        do {
            try store.touch(key, at: now)
            guard let record = try store.record(for: key) else { return }
            let keys = try [record.key] + store.aliases(of: record.key)
            digests.used(keys.map { MapEntry(key: $0, cost: record.cost, lastUsed: now) })
        } catch {
            logger.debug("cannot store a last-used time", metadata: ["key": "\(key)", "error": "\(error)"])
        }
    }

    /// Notes the use of trees that no record names, such as clients' directories.
    package func recordUse(of chain: LayerChain, _ kind: LayerMetadata.Kind, _ text: String) {
        let now = UnixTime.seconds
        for layer in chain.layers {
            store.recordUse(of: layer.id, LayerMetadata(bytes: layer.bytes, created: now, kind: kind, text: text))
        }
    }

    /// Whether a peer was told that the layer is here, or it is being collected.
    package func isLeasedOrEvicting(_ layer: Digest) -> Bool {
        leases.withLock { $0.isPinned(layer, at: Self.now) || $0.isEvicting(layer) }
    }

    /// Whether the layer is under a lease.
    package func isLeased(_ layer: Digest) -> Bool { leases.withLock { $0.isPinned(layer, at: Self.now) } }

    /// Ends the leases of the `released` owners and leases layers to `owner`; returns those that are here and stay.
    package func lease(layers: [Digest], to owner: String = "", releasing released: [String] = []) -> [Digest] {
        let present = layers.filter(snapshots.contains)
        return leases.withLock { leases in
            if !released.isEmpty { leases.release(released, at: Self.now) }
            return present.filter { leases.grant([$0], to: owner, at: Self.now) }
        }
    }

    /// Leases the layers of a new result, even those that a garbage collection has already selected.
    package func retain(_ layers: [Digest], for owner: String) {
        _ = leases.withLock { $0.retain(layers, for: owner, at: Self.now) }
    }

    /// Begins the collection of those layers on which no peer has a lease: their records are not found any more.
    package func beginEviction(_ layers: [Digest]) -> [Digest] { leases.withLock { $0.beginEviction(layers, at: Self.now) } }

    /// Ends the collection, whatever came of it.
    package func finishEviction(of layers: [Digest]) { leases.withLock { $0.finish(layers) } }

    private static let origin = ContinuousClock.now
    private static var now: MonotonicInstant {
        MonotonicInstant(nanoseconds: (ContinuousClock.now - origin).nanoseconds)
    }

    /// The record here or at a peer, also one that is newer than the peer's digest here if it `asksAll`.
    ///
    /// The arbiter of a key covers that moment as a rule; but it may have died with the home of a build. Peers whose digest
    /// has not come yet are always asked. Records that fail `accepts` are passed over; by default, invalid and key-only ones.
    package func find(_ key: CacheKey, queriesAll: Bool = false, accepts: Filter? = nil) async -> FoundRecord? {
        let accepts = accepts ?? { self.isValid($0) && !$0.isKeyOnly }
        // First, so that a digest which comes meanwhile counts in one of the two ways.
        let live = dialer.livePeers.map(\.id)
        let peers = queriesAll || live.isEmpty ? live : await digests.withoutDigest(among: live)
        if let record = await findByDigests(key, accepts) { return record }
        // A refreshed result is made without a claim, so no arbiter knows it while the digest of its holder spreads.
        let refresher = [invalidations.table[key]?.holder].compactMap(\.self).filter(live.contains)
        for (peer, answer) in await query(refresher + peers.prefix(Self.queriedWithoutHintMax), for: key, areHinted: false)
        {
            // The question is a datagram, which may be lost.
            guard answer != .denied, answer != .timedOut || refresher.contains(peer),
                let record = await confirm(key, at: peer), await accepts(record)
            else { continue }
            meters.update { $0.peerCacheHits += 1 }
            return record
        }
        meters.update { $0.cacheMisses += 1 }
        return nil
    }

    /// Says whether the caller can use a record.
    package typealias Filter = @Sendable (FoundRecord) async -> Bool

    private func findByDigests(_ key: CacheKey, _ accepts: Filter) async -> FoundRecord? {
        if let record = localOrKeyOnly(key), await accepts(record) {
            recordUse(of: key)
            meters.update { $0.localCacheHits += 1 }
            return record
        }
        var search = RecordSearch()
        var effect = search.handle(.hinted(await digests.holders(of: key).filter(dialer.isLive)))
        while true {
            switch effect {
            case .ask(let peers): effect = search.handle(.answered(await query(peers, for: key)))
            case .confirm(let peer):
                var record = await confirm(key, at: peer)
                if let found = record, await !accepts(found) { record = nil }
                effect = search.handle(.confirmed(record))
            case .found(let record):
                meters.update { $0.peerCacheHits += 1 }
                return record
            case .missed: return nil
            }
        }
    }

    /// Asks all peers at once whether they hold the key.
    private func query(
        _ peers: [PeerID], for key: CacheKey, areHinted: Bool = true
    ) async -> [PeerID: RecordSearch.Answer] {
        let answers = await withTaskGroup(of: (peer: PeerID, answer: KeyQueryBatcher.Answer?).self) { group in
            for peer in peers { group.addTask { (peer, await self.digests.ask(key, at: peer)) } }
            return await group.reduce(into: [PeerID: RecordSearch.Answer]()) { answers, next in
                answers[next.peer] = Self.answer(next.answer)
            }
        }
        let denied = areHinted ? answers.values.count { $0 == .denied } : 0
        counters.add(\.bloomHits, UInt64(denied))
        counters.add(\.bloomHitsDenied, UInt64(denied))
        return answers
    }

    private static func answer(_ answer: KeyQueryBatcher.Answer?) -> RecordSearch.Answer {
        guard let answer else { return .timedOut }
        return answer.bytes == nil ? .denied : .held(load: answer.load)
    }

    /// The peer's own word on a key; nil also when it does not answer.
    package func confirm(_ key: CacheKey, at peer: PeerID) async -> FoundRecord? {
        counters.add(\.bloomHits, 1)
        do {
            if let record = try await PeerClient(dialer: dialer).have([key], at: peer).first ?? nil {
                var confirmed = record
                confirmed.result.holders = [peer]
                return confirmed
            }
        } catch {
            logger.debug("a peer did not confirm a cache hit", metadata: ["peer": "\(dialer.name(of: peer))", "error": "\(error)"])
        }
        counters.add(\.bloomHitsDenied, 1)
        return nil
    }

    /// Stores a record durably, then announces its keys; the record's `reads` are those of the aliases.
    ///
    /// A result that was invalidated while it was being made is not stored: it must not replace a newer one.
    package func add(_ record: FoundRecord, key: CacheKey, aliases: [CacheKey], cost: Double, name: String) async throws
    {
        let now = UnixTime.seconds
        guard key != record.canonicalKey || invalidations.table.isValid(record.result.lineage) else { return }
        var stored = CacheRecord(
            key: key, canonicalKey: record.canonicalKey, outputs: record.result.outputs, created: now, lastUsed: now,
            cost: cost, description: name)
        (stored.lineage, stored.reads) = (record.result.lineage, record.reads)
        // It waits for the disk, and tasks have only a thread for each processor.
        try await BlockingThread.runPooled { [store, stored] in try store.store(stored, aliases: aliases) }
        await digests.add(([key] + aliases).map { MapEntry(key: $0, cost: cost, lastUsed: now) })
    }

    /// Stores and announces those key-only records whose keys have no record here, with one write to the disk.
    package func add(keyOnly records: [(record: FoundRecord, name: String)]) async throws {
        let now = UnixTime.seconds
        let new = records.filter { isValid($0.record) && localOrKeyOnly($0.record.canonicalKey) == nil }.map {
            var stored = CacheRecord(
                key: $0.record.canonicalKey, canonicalKey: $0.record.canonicalKey, outputs: $0.record.result.outputs,
                created: now, lastUsed: now, cost: 0, description: $0.name)
            stored.lineage = $0.record.result.lineage
            return stored
        }
        guard !new.isEmpty else { return }
        try await BlockingThread.runPooled { [store] in try store.store(new.map { ($0, []) }) }
        await digests.add(new.map { MapEntry(key: $0.key, cost: 0, lastUsed: now) })
    }

    /// Lets a record that is here be found under one more key, as long as the runs in `reads` are valid.
    package func add(alias: CacheKey, reads: Lineage, to key: CacheKey) async throws {
        guard invalidations.table.isValid(reads), try store.addAlias(alias, reads: reads, to: key),
            let record = try store.record(for: key)
        else { return }
        await digests.add([MapEntry(key: alias, cost: record.cost, lastUsed: record.lastUsed)])
    }
}

extension FoundRecord {
    package init(_ record: CacheRecord, holders: [PeerID]) {
        self.init(
            canonicalKey: record.canonicalKey,
            result: VertexResult(outputs: record.outputs, holders: holders, lineage: record.lineage),
            reads: record.reads)
    }
}

/// Lets the use of a cache key be noted once a minute, however often it is used: a note costs look-ups and a write.
struct UseThrottle: Sendable {
    /// Seconds between two notes of one key.
    static let interval: Int64 = 60
    /// Keys that are told apart; with more, all are forgotten and noted anew.
    static let keysMax = 65_536

    private var recordedAt: [CacheKey: Int64] = [:]

    /// Whether a use of `key` at `now`, in Unix seconds, is to be noted; it counts as noted then.
    mutating func isDue(_ key: CacheKey, at now: Int64) -> Bool {
        // A clock that was set back silences no key.
        if let last = recordedAt[key], (0..<Self.interval).contains(now - last) { return false }
        if recordedAt.count >= Self.keysMax, recordedAt[key] == nil { recordedAt = [:] }
        recordedAt[key] = now
        return true
    }
}
