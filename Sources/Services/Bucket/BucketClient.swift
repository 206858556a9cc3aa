internal import CacheMap
package import Cluster
package import ClusterCache
package import ClusterModel
package import LayerTransfer
package import Logging
package import OCI
internal import RemoteCache
internal import Scheduler
package import Snapshots
internal import Solver
internal import Synchronization
internal import Tasks
package import Transfer

/// A node's access to the cache bucket for its builds; `BucketService` does the work in the background.
///
/// After a failed read, the bucket is not used until its index has been read again. So an outage costs one timeout.
package final class BucketClient: CacheBucket {
    /// The longest wait of a build or a command for the index, or for its removals to be stored.
    static let waitMax = Duration.seconds(5)
    /// The most items that wait for the next upload; the loss of others costs only cache hits.
    private static let queuedMax = 16_384
    /// A smaller download is not worth the calls that would share it.
    private static let sharedBytesMin: Int64 = 64 << 10
    /// The most peers that are tried for a layer that they have downloaded.
    private static let downloadersMax = 3

    struct State {
        var readFailure: BucketError?
        var writeFailure: BucketError?
        var damage: (error: BucketError, time: ContinuousClock.Instant)?
        /// The packs that this node has found damaged, until the next garbage collection.
        var lostPacks: Set<UInt64> = []
        var queued: [BucketItem.ID: BucketItem] = [:]
        var hasDrained = false
        /// The files of the last garbage collection.
        var bases: [IndexFile.Name] = []
    }

    let settings: BucketSettings
    package let isReadOnly: Bool
    let objects: ObjectStore
    let index: IndexStore
    let packs: PackStore
    let claims: ClaimClient
    let drains: ReplicatedMap<DrainNotice>
    let state = Mutex(State())
    let logger: Logger
    private let snapshots: SnapshotStore
    let jobs: TaskRegistry

    /// Returns nil if no bucket is configured; throws if the key or the endpoint is invalid, without any request.
    package init?(
        _ settings: BucketSettings, environment: [String: String], snapshots: SnapshotStore, maps: ReplicatedMaps,
        claims: ClaimClient, jobs: TaskRegistry, logger: Logger
    ) throws {
        guard let (bucket, prefix) = settings.url.flatMap(BucketSettings.location) else { return nil }
        let variable = BucketSettings.keyVariable
        guard
            let key = try settings.keyFile.map(BucketKey.init(file:))
                ?? environment[variable].map({ try BucketKey($0, place: variable) })
        else {
            throw BucketError(
                .wrongKey, "--cache-bucket needs a key to sign and encrypt the cache",
                remedy: "make one with `peerbuild keygen`, and set --cache-bucket-key-file or \(variable)")
        }
        let options: S3Options
        do {
            options = try S3Options(
                bucket: bucket, region: settings.region, endpoint: settings.endpoint, environment: environment)
        } catch let error as AWSCredentialError {
            throw BucketError(.denied, "an AWS file of the node cannot be used", remedy: error.cause)
        } catch {
            throw BucketError(
                .unreachable, "the cache bucket's region or endpoint cannot be used", remedy: "\(error)")
        }
        self.settings = settings
        self.claims = claims
        self.snapshots = snapshots
        self.jobs = jobs
        self.logger = logger
        isReadOnly = settings.isReadOnly || key.signer == nil
        objects = ObjectStore(options, prefix: prefix, environment: environment)
        packs = PackStore(objects: objects, fingerprint: key.fingerprint, snapshots: snapshots)
        index = IndexStore(objects: objects, key: key, maps: maps, recentBytesMax: settings.recentBytesMax)
        drains = try maps.open(DrainNotice.self, named: DrainNotice.map) { [index] _, _ in
            // The next builds wait for this observer.
            try? await Self.wait(.seconds(1), in: jobs) { try await index.refresh() }
        }
    }

    /// Waits for work that continues after the timeout.
    static func wait(
        _ limit: Duration, in jobs: TaskRegistry, for work: @escaping @Sendable () async throws -> Void
    ) async throws {
        let end = SingleFlight<NoKey, Void>(jobs: jobs).start(work)
        try await withTimeout(limit, orThrow: BucketError.slow(limit)) { try await end.value }
    }

    /// Runs requests, and keeps their failure as a condition until the same kind succeeds.
    func reporting(
        to condition: any WritableKeyPath<State, BucketError?> & Sendable, _ work: () async throws -> Void
    ) async throws {
        do {
            try await work()
            state.withLock { $0[keyPath: condition] = nil }
        } catch let error as BucketError {
            let former = state.withLock { exchange(&$0[keyPath: condition], with: error) }
            if former?.condition != error.condition { logger.warning("\(error)") }
            throw error
        }
    }

    func refresh() async throws {
        try await reporting(to: \.readFailure) { try await index.refresh() }
        let bases = index.current.names(.base)
        state.withLock { if exchange(&$0.bases, with: bases) != bases { $0.lostPacks = [] } }
    }

    // MARK: The index

    package var isUsable: Bool {
        state.withLock { $0.readFailure == nil } && index.age.map { $0 < settings.stalenessMax } == true
    }

    package var hasDrained: Bool { state.withLock(\.hasDrained) }

    package func lookUp(_ keys: [BucketItem.Key]) async -> BucketView {
        if isUsable, let view = try? await view(of: keys) { return view }
        return (try? await view(of: keys, readsTables: false)) ?? BucketView()
    }

    /// Like `lookUp`, but throws the failure of a request.
    func view(of keys: [BucketItem.Key], readsTables: Bool = true) async throws -> BucketView {
        let (keys, damaged) = (Set(keys), state.withLock(\.lostPacks))
        do {
            return BucketView(try await index.items(of: keys, damaged: damaged, readsTables: readsTables))
        } catch let error as BucketError {
            try? await reporting(to: \.readFailure) { throw error }
            throw error
        }
    }

    package func complete(_ items: [BucketItem]) async -> [BucketItem] {
        let (index, contents) = (index.current, items.flatMap(\.contents))
        // An item is written after its contents and collected with them, so only damage is worth a request for each.
        let isIntact = index.lostPacks.isEmpty && index.damagedTables.isEmpty && state.withLock(\.lostPacks.isEmpty)
        return isIntact && contents.allSatisfy(mayContain) ? items : await items.filter(lookUp(contents).isComplete)
    }

    package func mayContain(_ key: BucketItem.Key) -> Bool {
        let (index, damaged) = (index.current, state.withLock(\.lostPacks))
        func mayContain(_ key: BucketItem.Key) -> Bool {
            index.recent[key].contains { index.isIntact($0, except: damaged) && $0.contents.allSatisfy(mayContain) }
                || !index.recent.contains(key)
                    && index.tables.contains { $1.mayContain(key.position, id: $0.id) == true }
        }
        return mayContain(key)
    }

    /// Returns the packs of the oldest intact upload of a layer or blob.
    private func packs(of content: BucketItem.Key) async -> [Pack]? {
        await lookUp([content])[content].first.flatMap { $0.packs.isEmpty ? nil : $0.packs }
    }

    package func use(_ item: BucketItem) {
        if item.key.kind == .record, !item.contents.isEmpty { objects.counters.add("hits") }
        var item = item
        item.lastUsed = UnixTime.seconds
        guard !isReadOnly, !index.current.recent.has(item, slack: settings.useResolution) else { return }
        state.withLock { if $0.queued.count < Self.queuedMax { $0.queued[item.id] = item } }
    }

    package func catchUp() async {
        guard state.withLock({ $0.readFailure == nil }) else { return }
        try? await reporting(to: \.readFailure) {
            try await Self.wait(Self.waitMax, in: jobs) { try await self.refresh() }
        }
    }

    package func storeRemovals() async -> String? {
        guard !isReadOnly else { return nil }
        // This reads all maps that are broadcast, and so the resets of cache mounts by other nodes.
        _ = await drains.catchUp(within: Self.waitMax)
        guard index.hasUnstoredRemovals else { return nil }
        if let failure = state.withLock({ $0.readFailure ?? $0.writeFailure }) { return failure.description }
        do {
            try await reporting(to: \.writeFailure) {
                try await Self.wait(Self.waitMax, in: jobs) { [self] in
                    if !isUsable { try await refresh() }
                    try await index.storeRemovals()
                }
            }
            return nil
        } catch { return "\(error)" }
    }

    // MARK: Downloads

    package func manifest(of layer: Digest) async throws -> LayerManifest {
        try await reading(.init(.layer, layer)) { try await packs.manifest(of: layer, in: $0[0]) }
    }

    package func read(blob: Digest, to sink: ([UInt8]) throws -> Void) async throws {
        try await reading(.init(.blob, blob)) { try await packs.download(blob: $0[0], to: sink) }
    }

    package func fetch(
        _ layer: Digest, part: LayerManifest?, observer: PullObserver, orPull pull: (PeerID) async throws -> Void
    ) async throws {
        let (id, selfID) = (part?.id ?? layer, claims.dialer.selfID)
        let stored = await packs(of: .init(.layer, layer)) ?? []
        let bytes = min(part?.contentBytes ?? .max, stored.reduce(0) { $0 + $1.bytes })
        let key = Lineage.marker("download from the bucket", id.hex)
        var (claim, failed) = (GrantedClaim.unclaimed, PeerID?.none)
        // The arbiter remembers who has downloaded it, as it does for the result of a step.
        for _ in 0..<Self.downloadersMax where bytes >= Self.sharedBytesMin && claim.arbiter == nil {
            switch try await claims.acquire(key, rejecting: failed, skipsSilentArbiters: true) {
            case .granted(let granted): claim = granted
            case .outcome(.failed): continue
            case .outcome(.record(let record)):
                guard !snapshots.contains(id) else { return }
                failed = record.result.holders.nodes.first
                do { return try await pull(failed ?? selfID) } catch is LayersUnavailable { continue }
            }
        }
        do {
            let manifest = if let part { part } else { try await manifest(of: layer) }
            try await reading(.init(.layer, layer)) {
                try await packs.download(manifest, from: $0, observer: observer)
            }
        } catch {
            await claim.release()
            throw error
        }
        let record = FoundRecord(canonicalKey: key, result: VertexResult(outputs: [], holders: [.node(selfID)]))
        jobs.start { [claim] in await claim.finish(.record(record)) }
    }

    /// Runs a download, and turns every failure of the bucket into `LayersUnavailable`.
    private func reading<Value>(
        _ content: BucketItem.Key, _ download: ([Pack]) async throws -> Value
    ) async throws -> Value {
        let unavailable = LayersUnavailable(layer: content.name, holdersTried: 1)
        guard isUsable, let packs = await packs(of: content) else { throw unavailable }
        do {
            return try await download(packs)
        } catch let damage as PackStore.Damage {
            await report(damage, of: content)
            // Garbage collection keeps only one upload of a layer, which may be another one.
            if content.kind == .layer { return try await reading(content, download) }
        } catch is PullFailure {
            await report(PackStore.Damage(pack: packs[0].id, object: "of layer \(content.name)"), of: content)
        } catch let error as BucketError {
            try? await reporting(to: \.readFailure) { throw error }
        }
        throw unavailable
    }

    /// Keeps all nodes from using a pack, so that those which have its layer upload it again.
    func report(_ damage: PackStore.Damage, of content: BucketItem.Key) async {
        await catchUp()
        // Garbage collection may have deleted it.
        guard await lookUp([content])[content].flatMap(\.packs).contains(where: { $0.id == damage.pack }) else {
            return
        }
        let error = BucketError.damaged(damage.object)
        logger.warning("\(error)")
        objects.counters.add("errors")
        state.withLock {
            $0.lostPacks.insert(damage.pack)
            $0.damage = (error, .now)
        }
        use(.lost(pack: damage.pack, at: UnixTime.seconds))
    }

    /// Returns the claim on some background work; nil if another node of the cluster is doing it.
    func tryClaim(_ work: String) async -> GrantedClaim? {
        let isTaken = Promise<Void>()
        return await withTaskGroup(of: GrantedClaim?.self) { [claims] group in
            group.addTask {
                let response = try? await claims.acquire(Lineage.marker("bucket", work), skipsSilentArbiters: true) {
                    _ in isTaken.fulfil(())
                }
                return if case .granted(let claim) = response { claim } else { nil }
            }
            group.addTask {
                try? await isTaken.value
                return nil
            }
            let first = await group.next() ?? nil
            group.cancelAll()
            // A grant that arrives at the last moment must be returned, or it would never be released.
            return await group.reduce(first) { $0 ?? $1 }
        }
    }
}
