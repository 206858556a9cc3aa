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

/// Looks up the record of a cache key in this node's store, or else at a peer whose digest contains the key.
///
/// A hit in a peer's digest is only a hint, and must be confirmed by the peer.
package final class RecordIndex: RecordProvider {
    /// The duration of a peer's lease: enough to decide, open a stream and send the first request.
    package static let leaseTTL = Duration.seconds(30)

    private let store: RecordStore
    private let snapshots: SnapshotStore
    private let digests: CacheMapShell
    private let dialer: any PeerDialer
    private let rootMembers: RootMembers
    private let counters: RuntimeCounters
    /// The node's metrics.
    package var meters: MetricCounters { counters.meters }
    private let logger: Logger
    private let leases = Mutex(LeaseTable())
    /// By build, the peers that its lookups have asked, and the end of the last lease there.
    private let queried: Mutex<[String: (peers: Set<PeerID>, until: MonotonicInstant)]> = Mutex([:])
    private let uses = Mutex(UseThrottle())
    /// The invalidations.
    ///
    /// Records that they make obsolete are neither found nor stored.
    package let invalidations: Invalidations
    /// Asked after the peers.
    package let bucket: (any CacheBucket)?
    /// The maximum number of peers queried without a digest hit.
    ///
    /// Each costs one datagram for every step of a build that has failed over or that starts before the digests arrive.
    private static let queriedWithoutHintMax = 32

    package init(
        store: RecordStore, snapshots: SnapshotStore, digests: CacheMapShell, invalidations: Invalidations,
        bucket: (any CacheBucket)?, dialer: any PeerDialer, rootMembers: RootMembers, counters: RuntimeCounters,
        logger: Logger
    ) {
        self.rootMembers = rootMembers
        self.bucket = bucket
        self.store = store
        self.snapshots = snapshots
        self.digests = digests
        self.invalidations = invalidations
        self.dialer = dialer
        self.counters = counters
        self.logger = logger
    }

    /// Returns this node's own record, if it is valid and all its layers are stored here.
    package func local(_ key: CacheKey) -> FoundRecord? {
        localOrKeyOnly(key).flatMap { $0.isKeyOnly ? nil : $0 }
    }

    /// Like `local`, but also returns a key-only record.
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
        let found = FoundRecord(record, holders: [.node(dialer.selfID)])
        return record.isBuildSpecific || isValid(found, in: record.scope) ? found : nil
    }

    package var mayHaveRootMember: Bool { rootMembers.mayExist }

    /// Whether none of the runs that a record relies on was refreshed or revoked, as seen from `scope`.
    ///
    /// A record under the key of one build (`StepRequest.keyInBuild`) is exempt: that build needs it after a failover.
    package func isValid(_ record: FoundRecord, in scope: CacheScope) -> Bool {
        if record.result.lineage.lacksRoot || record.reads.lacksRoot, mayHaveRootMember { return false }
        let table = invalidations.table
        return table.isValid(record.result.lineage, in: scope) && table.isValid(record.reads, in: scope)
    }

    /// Invalidates, on all nodes, the results of these keys and everything derived from them.
    ///
    /// Running builds produce the results again. Returns when no later build can get them.
    package func revoke(_ keys: [CacheKey]) async {
        guard !keys.isEmpty else { return }
        let generation = invalidations.nextGeneration()
        await invalidations.publish(keys.map { Invalidation(key: $0, generation: generation, reason: .revoked) })
    }

    /// Returns the size of the layers of this node's own record, for a peer that may fetch them.
    package func bytes(of key: CacheKey) -> UInt64? {
        guard let record = localOrKeyOnly(key) else { return nil }
        recordUse(of: key)
        return UInt64(clamping: record.result.outputs.layers.totalBytes)
    }

    /// Returns this node's own record for a peer, and leases its layers until expiry or until `owner` releases them.
    package func lease(_ key: CacheKey, to owner: String) -> FoundRecord? {
        guard let record = localOrKeyOnly(key) else { return nil }
        let layers = record.result.outputs.layers.map(\.id)
        guard leases.withLock({ $0.grant(layers, to: owner, at: Self.now) }) else { return nil }
        recordUse(of: key)
        return record
    }

    /// Records a use of a local record under all its keys.
    ///
    /// Recently used records are evicted last and published first.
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

    /// Records a use of layers that belong to no record, such as build contexts.
    package func recordUse(of chain: LayerChain, _ kind: LayerMetadata.Kind, _ text: String) {
        let now = UnixTime.seconds
        for layer in chain.layers {
            store.recordUse(of: layer.id, LayerMetadata(bytes: layer.bytes, created: now, kind: kind, text: text))
        }
    }

    /// Whether the layer is leased or is being evicted.
    package func isLeasedOrEvicting(_ layer: Digest) -> Bool {
        leases.withLock { $0.isPinned(layer, at: Self.now) || $0.isEvicting(layer) }
    }

    /// Whether the layer is leased.
    package func isLeased(_ layer: Digest) -> Bool { leases.withLock { $0.isPinned(layer, at: Self.now) } }

    /// Ends the leases of the `released` owners and leases layers to `owner`; returns those that were leased.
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

    /// Starts evicting those layers that have no lease, and returns them.
    ///
    /// Lookups no longer find their records.
    package func beginEviction(_ layers: [Digest]) -> [Digest] {
        leases.withLock { $0.beginEviction(layers, at: Self.now) }
    }

    /// Ends an eviction, whether or not it succeeded.
    package func finishEviction(of layers: [Digest]) { leases.withLock { $0.finish(layers) } }

    private static var now: MonotonicInstant { .zero + SystemClock().elapsed }

    /// Looks up the record of a step's key in the given scopes, nearest first, here or at a peer.
    ///
    /// With `queriesAll`, it also finds records that are newer than the peer's digest.
    ///
    /// The key's arbiter usually covers that window, but it may have died with the build's coordinator. Peers whose
    /// digest has not arrived yet are always queried. Records that fail `accepts` are skipped; by default, invalid and
    /// key-only ones. With a `lookahead`, the holder also sends the records of the following lookups.
    package func find(
        _ key: CacheKey, in scopes: [CacheScope] = [.root], queriesAll: Bool = false,
        lookahead: PrefetchedRecords.Lookahead? = nil, accepts: Filter? = nil
    ) async -> FoundRecord? {
        guard let record = await nearest(key, scopes, queriesAll, lookahead, accepts) else { return nil }
        guard await applyRefreshes(over: record, in: scopes.first ?? .root) else { return record }
        return await nearest(key, scopes, queriesAll, lookahead, accepts)
    }

    /// Invalidates a record's runs whose steps were refreshed without a lasting entry; returns whether there were any.
    ///
    /// Such a refresh cannot find the results of descendant scopes, nor those that another cluster has not uploaded.
    private func applyRefreshes(over record: FoundRecord, in reader: CacheScope) async -> Bool {
        guard let bucket, bucket.isUsable else { return false }
        let marks = (record.result.lineage.runs + record.reads.runs).flatMap { run in
            let mark = Invalidation.mark(of: run.key)
            return reader.readable.map { (run: run, scope: $0, key: BucketItem.Key(.record, mark.scoped($0).digest)) }
        }
        let view = await bucket.lookUp(marks.map(\.key))
        // They must stay as long as the refreshed results, for a node that returns with an earlier one.
        for item in view.items.values.joined() { bucket.use(item) }
        let entries = marks.flatMap { run, scope, key in
            view[key].compactMap {
                Invalidation(
                    impliedBy: FoundRecord($0)?.result.lineage[run.key], in: scope, over: run, at: dialer.selfID)
            }
        }
        if !entries.isEmpty { await invalidations.apply(entries) }
        return !entries.isEmpty
    }

    private func nearest(
        _ key: CacheKey, _ scopes: [CacheScope], _ queriesAll: Bool, _ lookahead: PrefetchedRecords.Lookahead?,
        _ accepts: Filter?
    ) async -> FoundRecord? {
        let accepts = accepts ?? { self.isValid($0, in: scopes.first ?? .root) && !$0.isKeyOnly }
        // Do this first, so that a digest which arrives meanwhile is covered by one of the two lookups.
        let live = dialer.livePeerIDs
        // A suspect would delay every miss until its query times out.
        let peers = (queriesAll || live.isEmpty ? live : await digests.withoutDigest(among: live))
            .filter { dialer.livePeer($0)?.state == .alive }
        let searches = scopes.map { Search(key: key.scoped($0), scope: $0, filter: accepts, lookahead: lookahead) }
        // A miss in the digests costs no round trip, so a hit in a distant scope is about as fast as one nearby.
        for search in searches {
            if let record = await findByDigests(search) { return record }
        }
        var queries: [(search: Search, peers: [PeerID], refresher: PeerID?)] = []
        for search in searches {
            // A refreshed result is produced without a claim, so no arbiter knows it while its holder's digest
            // propagates.
            var refresher: [PeerID] = []
            if case .replaced(let node) = invalidations.table[search.key]?.reason, live.contains(node) {
                refresher = [node]
            }
            let queried = refresher + peers.prefix(Self.queriedWithoutHintMax)
            if !queried.isEmpty { queries.append((search, queried, refresher.first)) }
        }
        let answers = await queries.concurrentMap { await self.query($0.peers, for: $0.search.key, areHinted: false) }
        for ((search, _, refresher), answers) in zip(queries, answers) {
            // The query is a datagram, which may be lost.
            for (peer, answer) in answers where answer != .denied && (answer != .timedOut || peer == refresher) {
                guard let record = await search.accepted(counted(await request(search, at: peer))) else { continue }
                meters.update { $0.peerCacheHits += 1 }
                return record
            }
        }
        if let record = await findInBucket(searches) { return record }
        meters.update { $0.cacheMisses += 1 }
        return nil
    }

    /// Returns the oldest of the bucket's results that the search accepts, so that all readers build on the same one.
    private func findInBucket(_ searches: [Search]) async -> FoundRecord? {
        guard let bucket, bucket.isUsable else { return nil }
        let view = await bucket.lookUp(searches.map { .init(.record, $0.key.digest) })
        for search in searches where bucket.isUsable {
            for item in view[.init(.record, search.key.digest)] {
                guard let record = await search.accepted(FoundRecord(item)), await !bucket.complete([item]).isEmpty
                else { continue }
                bucket.use(item)
                return record
            }
        }
        return nil
    }

    /// The lookup of a key in one scope.
    private struct Search: Sendable {
        /// The scoped key.
        var key: CacheKey
        var scope: CacheScope
        var filter: Filter
        var lookahead: PrefetchedRecords.Lookahead?

        func accepted(_ record: FoundRecord?) async -> FoundRecord? {
            guard var record else { return nil }
            // The key determines the scope.
            record.scope = scope
            return await filter(record) ? record : nil
        }
    }

    /// Decides whether the caller can use a record.
    package typealias Filter = @Sendable (FoundRecord) async -> Bool

    private func findByDigests(_ wanted: Search) async -> FoundRecord? {
        let key = wanted.key
        if let record = await wanted.accepted(localOrKeyOnly(key)) {
            recordUse(of: key)
            meters.update { $0.localCacheHits += 1 }
            return record
        }
        let hinted = dialer.nearestFirst(await digests.holders(of: key).filter(dialer.isLive))
        if var record = await wanted.accepted(wanted.lookahead?.records.take(key)),
            record.result.holders.nodes.allSatisfy(dialer.isLive)
        {
            // Like the holders that answer a query, these can each serve a share of a pull, or refuse it.
            let others = hinted.map(Holder.node).filter { !record.result.holders.contains($0) }
            record.result.holders += others.prefix(RecordSearch.queriedMax - 1)
            meters.update { $0.peerCacheHits += 1 }
            return record
        }
        guard !hinted.isEmpty else { return nil }
        let linked = await dialer.linked(among: Array(hinted.prefix(RecordSearch.queriedMax))).first
        // If the search ends without this answer, the request is cancelled.
        async let prefetched = prefetch(wanted, at: linked)
        var search = RecordSearch(prefetching: linked)
        var effect = search.handle(.hinted(hinted))
        while true {
            switch effect {
            case .ask(let peers): effect = search.handle(.answered(await query(peers, for: key)))
            case .confirm(let peer):
                let record = counted(peer == linked ? await prefetched : await request(wanted, at: peer))
                effect = search.handle(.confirmed(await wanted.accepted(record)))
            case .found(let record):
                meters.update { $0.peerCacheHits += 1 }
                return record
            case .missed: return nil
            }
        }
    }

    /// Queries all peers concurrently whether they hold the key.
    private func query(
        _ peers: [PeerID], for key: CacheKey, areHinted: Bool = true
    ) async -> [PeerID: RecordSearch.Answer] {
        let answers = await peers.concurrentMap { await self.digests.sendQuery(key, at: $0) }
        let denied = areHinted ? answers.count { $0 == .denied } : 0
        counters.add(\.bloomHits, UInt64(denied))
        counters.add(\.bloomHitsDenied, UInt64(denied))
        return Dictionary(zip(peers, answers)) { $1 }
    }

    /// Fetches a peer's record of a key; returns nil if it has none or does not respond.
    package func confirm(_ key: CacheKey, at peer: PeerID) async -> FoundRecord? {
        counted(await request(Search(key: key, scope: .root, filter: { _ in true }), at: peer))
    }

    /// Counts a digest hit, and whether its peer has returned the record.
    private func counted(_ record: FoundRecord?) -> FoundRecord? {
        counters.add(\.bloomHits, 1)
        if record == nil { counters.add(\.bloomHitsDenied, 1) }
        return record
    }

    private func prefetch(_ search: Search, at peer: PeerID?) async -> FoundRecord? {
        guard let peer else { return nil }
        return await request(search, at: peer)
    }

    package func takeQueriedPeers(of owner: String) -> Set<PeerID> {
        queried.withLock { $0.removeValue(forKey: owner)?.peers ?? [] }
    }

    private func noteQuery(at peer: PeerID) {
        guard let owner = BuildTraceContext.current?.build, !owner.isEmpty else { return }
        let now: MonotonicInstant = Self.now
        queried.withLock { builds in
            // The builds of other coordinators are never taken.
            if builds[owner] == nil { builds = builds.filter { $0.value.until > now } }
            builds[owner] = ((builds[owner]?.peers ?? []).union([peer]), now + Self.leaseTTL)
        }
    }

    private func request(_ search: Search, at peer: PeerID) async -> FoundRecord? {
        noteQuery(at: peer)
        do {
            let steps = await search.lookahead?.steps() ?? KeyLookahead()
            var found = try await PeerClient(dialer: dialer)
                .have(search.key, followedBy: steps, in: search.scope, at: peer)
            for key in Array(found.keys) { found[key]?.result.holders = [.node(peer)] }
            if let record = found.removeValue(forKey: search.key) {
                for (key, next) in found { search.lookahead?.records.add(next, for: key) }
                return record
            }
        } catch {
            logger.debug(
                "a peer did not confirm a cache hit",
                metadata: ["peer": "\(dialer.name(of: peer))", "error": "\(error)"])
        }
        return nil
    }

    /// Stores a record durably, then announces its keys; the record's `reads` apply to the aliases.
    ///
    /// A result that was invalidated while its step ran is not stored, because it must not replace a newer one.
    package func add(_ record: FoundRecord, key: CacheKey, aliases: [CacheKey], cost: Double, name: String) async throws
    {
        let now = UnixTime.seconds
        guard key != record.scopedKey || invalidations.table.isValid(record.result.lineage, in: record.scope) else {
            return
        }
        var stored = CacheRecord(
            key: key, canonicalKey: record.canonicalKey, outputs: record.result.outputs, created: now, lastUsed: now,
            cost: cost, description: name)
        stored.lineage = record.result.lineage
        stored.reads = record.reads
        stored.scope = record.scope
        if bucket != nil { stored.sourceMark = record.sourceMark }
        // The write blocks on the disk, and Swift's cooperative pool has only one thread per CPU.
        try await BlockingThread.runPooled { [store, stored] in try store.store(stored, aliases: aliases) }
        await digests.add(([key] + aliases).map { MapEntry(key: $0, cost: cost, lastUsed: now) })
    }

    /// Stores and announces those key-only records whose keys have no record here, in one transaction.
    package func add(keyOnly records: [(record: FoundRecord, name: String)]) async throws {
        let now = UnixTime.seconds
        let new = records.filter {
            isValid($0.record, in: $0.record.scope) && localOrKeyOnly($0.record.scopedKey) == nil
        }.map {
            var stored = CacheRecord(
                key: $0.record.scopedKey, canonicalKey: $0.record.canonicalKey, outputs: $0.record.result.outputs,
                created: now, lastUsed: now, cost: 0, description: $0.name)
            stored.lineage = $0.record.result.lineage
            stored.scope = $0.record.scope
            stored.sourceMark = $0.record.sourceMark
            return stored
        }
        guard !new.isEmpty else { return }
        try await BlockingThread.runPooled { [store] in try store.store(new.map { ($0, []) }) }
        await digests.add(new.map { MapEntry(key: $0.key, cost: 0, lastUsed: now) })
    }

    /// Adds an alias for a local record, which is valid as long as the runs in `reads` are.
    package func add(alias: CacheKey, reads: Lineage, to key: CacheKey) async throws {
        guard let record = try store.record(for: key), invalidations.table.isValid(reads, in: record.scope),
            try store.addAlias(alias, reads: reads, to: key)
        else { return }
        await digests.add([MapEntry(key: alias, cost: record.cost, lastUsed: record.lastUsed)])
    }
}

extension FoundRecord {
    package init(_ record: CacheRecord, holders: [Holder]) {
        self.init(
            canonicalKey: record.canonicalKey,
            result: VertexResult(outputs: record.outputs, holders: holders, lineage: record.lineage),
            reads: record.reads, scope: record.scope)
    }
}

/// Limits the recording of uses to once per minute and key, because each one costs lookups and a write.
struct UseThrottle: Sendable {
    /// The minimum number of seconds between recorded uses of one key.
    static let interval: Int64 = 60
    /// The maximum number of tracked keys.
    static let keysMax = 65_536

    private var recordedAt = BoundedCache<CacheKey, Int64>(capacity: keysMax)

    /// Returns whether a use of `key` at `now`, in Unix seconds, should be recorded, and if so starts a new interval.
    mutating func isDue(_ key: CacheKey, at now: Int64) -> Bool {
        // A clock that was set back must not suppress a key.
        if let last = recordedAt[key], (0..<Self.interval).contains(now - last) { return false }
        recordedAt[key] = now
        return true
    }
}
