internal import Authorization
internal import CacheMap
internal import CacheMounts
internal import CacheRecords
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import ContentStore
internal import Contexts
internal import Coordinator
internal import Execution
internal import Files
internal import GarbageCollection
internal import GitSource
internal import Gossip
internal import ImageSource
package import Interfaces
internal import Logging
package import OCI
internal import Processes
internal import SavedImages
package import Snapshots
internal import Tasks
internal import Worker

/// The disk usage of the node's cache: layers, blobs, build contexts and cache mounts.
extension Node: LocalCache {
    private static let second: Int64 = 1_000_000_000
    /// Internal data is reported from this size.
    ///
    /// SQLite's journal alone takes some mebibytes.
    private static let internalBytesMin: Int64 = 16 << 20
    /// The ID prefix of a partially fetched layer.
    ///
    /// An ID of only hex digits is a complete layer.
    static let pullPrefix = "pull:"
    /// The ID prefix of the entry that stands for the records of a cache scope.
    private static let scopePrefix = "scope:"
    /// The number of keys that are looked up in the cache map at once, so that builds are not blocked for long.
    private static let keyBatchSize = 1_024
    /// Holders are determined only for layers with at most this many records.
    ///
    /// A base image is part of thousands.
    private static let recordsPerLayerMax = 64

    var stores: NodeStores { root.stores }

    package func diskUsage() async throws -> DiskUsageReport {
        // Otherwise, the layers of a build that has just ended would be in use, and a prune would keep them.
        try await BlockingThread.run { [stores] in stores.snapshots.waitForBackgroundCopies() }
        let keepers = try await preferredHolders()
        let contexts = await coordinator.local.usage()
        let repositories = await executing.repositories.store.usage()
        let awaited = await coordinator.solver.neededLocalLayers
        let saved = await savedImages.images(below: .root).filter { $0.holders.contains(selfID) }
        // This takes a while for a large store, so it must not block other tasks.
        return try await BlockingThread.run { [self] in
            let versions = executing.mounts.snapshotLayers
            let directories = directoryUsage(contexts, repositories)
            let records = try withScopes(
                layerUsage(awaited: awaited, keepers: keepers) + blobUsage().foldingBlobs(of: saved, settings.scopes)
                    + directories
                    + pullUsage()
                    + internalUsage())
            let disk = FileSystem.space(at: settings.root)
            let report = DiskUsageReport(
                records: Self.folding(versions, in: records), freeBytes: disk?.free ?? 0, diskBytes: disk?.total ?? 0)
            executing.counters.scopes.measured(report.withSavedImagesInRoot.bytesByScope)
            return report
        }
    }

    /// Gives each layer the scope of the records and directories that need it, and adds an entry for each scope.
    ///
    /// That entry stands for the records that no eviction of the scope's own layers would delete. Any other layer
    /// belongs to the scopes that have stored it.
    private func withScopes(_ entries: [CacheUsage]) throws -> [CacheUsage] {
        let scopes = try stores.records.scopes()
        guard !scopes.isEmpty || entries.contains(where: { $0.owner != .root }) else { return entries }
        let known = Dictionary(uniqueKeysWithValues: scopes.keys.map { ($0, settings.scopes.owner(of: $0)) })
        var owners: [String: DiskOwner] = [:]
        for (layer, scopes) in try stores.records.layerScopes() {
            let all = scopes.map { known[$0] ?? settings.scopes.owner(of: $0) }
            owners[layer.hex] = all.first.map { all.reduce($0) { $0.sharing(with: $1) } }
        }
        for directory in entries where directory.isMutable {
            for layer in directory.parents {
                owners[layer] = owners[layer]?.sharing(with: directory.owner) ?? directory.owner
            }
        }
        var entries = entries
        for index in entries.indices where !entries[index].isMutable {
            if let owner = owners[entries[index].id] { entries[index].owner = owner }
        }
        for (scope, times) in scopes.sorted(by: { $0.key < $1.key }) {
            var usage = CacheUsage(
                id: Self.scopePrefix + scope.path, kind: "regular", size: 0, created: times.created * Self.second)
            (usage.owner, usage.lastUsed) = (settings.scopes.owner(of: scope), times.lastUsed * Self.second)
            usage.text = "cache records of scope \(scope) whose layers other scopes need too"
            entries.append(usage)
        }
        return entries
    }

    /// Counts the snapshot layer of a cache mount as part of its directory, because they are evicted together.
    private static func folding(_ versions: [String: Digest], in records: [CacheUsage]) -> [CacheUsage] {
        guard !versions.isEmpty else { return records }
        let layers = Set(versions.values.map(\.hex))
        var sizes = Dictionary(records.filter { layers.contains($0.id) }.map { ($0.id, $0.size) }) { size, _ in size }
        return records.filter { !layers.contains($0.id) }.map { record in
            var record = record
            if let layer = versions[record.id] { record.size += sizes.removeValue(forKey: layer.hex) ?? 0 }
            return record
        }
    }

    /// A replicator for `--min-copies`.
    var replicator: Replicator {
        Replicator(
            copies: settings.disk.copiesMin - 1, costMin: settings.disk.replicatedCostMin, stores: stores,
            records: executing.records, digests: peers.digests, dialer: peers.cluster)
    }

    package var layerBytes: Int64 { stores.snapshots.totals.bytes }

    private func layerUsage(awaited: Set<Digest>, keepers: [Digest: [PeerID]]) throws -> [CacheUsage] {
        let snapshots = stores.snapshots
        let facts = try stores.records.layers()
        let passing = executing.probe.probeLayer
        return try snapshots.list().filter { $0 != passing }.compactMap { layer in
            guard let created = facts[layer]?.created ?? snapshots.created(layer) else { return nil }
            let known = facts[layer] ?? LayerMetadata(bytes: 0, created: created)
            var usage = CacheUsage(
                id: layer.hex, kind: known.kind.rawValue, size: snapshots.diskBytes(of: layer),
                created: created * Self.second)
            usage.lastUsed = known.lastUsed * Self.second
            usage.useCount = known.uses
            usage.text = known.text
            usage.parents = known.parent.map { [$0.hex] } ?? []
            usage.keepers = keepers[layer] ?? []
            usage.owner = PersistentDirectory(path: snapshots.path(of: layer)).owner ?? .root
            usage.isInUse =
                snapshots.isPinned(layer) || executing.records.isLeasedOrEvicting(layer) || awaited.contains(layer)
            return usage
        }
    }

    /// Returns the peers that keep each layer longer than this node, according to the cache map.
    ///
    /// A peer that has a record has all of its layers.
    private func preferredHolders() async throws -> [Digest: [PeerID]] {
        // A draining node may leave, and relies on this node's replica.
        let staying = Set(peers.cluster.peersInService)
        guard !staying.isEmpty else { return [:] }
        let keys = try await BlockingThread.run { [stores] in try stores.records.keysByLayer() }
        var rest = Array(Set(keys.values.joined()))[...]
        var holders: [CacheKey: [PeerID]] = [:]
        while !rest.isEmpty {
            let some = Array(rest.prefix(Self.keyBatchSize))
            rest = rest.dropFirst(some.count)
            for (key, peers) in zip(some, await peers.digests.holders(of: some)) where !peers.isEmpty {
                holders[key] = peers.filter(staying.contains)
            }
        }
        return keys.reduce(into: [:]) { keepers, entry in
            // Evicting a layer deletes all of its records, so a holder must have every one of them.
            guard entry.value.count <= Self.recordsPerLayerMax else { return }
            var counts: [PeerID: Int] = [:]
            for key in entry.value { for peer in holders[key] ?? [] { counts[peer, default: 0] += 1 } }
            keepers[entry.key] = ReplicaRanking.keepers(
                of: entry.key, among: Set(counts.filter { $0.value == entry.value.count }.keys), before: selfID,
                copies: settings.disk.copiesMin)
        }
    }

    /// Leases the layers at their preferred holders, and returns the IDs of those that were leased.
    package func leaseAtHolders(_ entries: [CacheUsage]) async -> Set<String> {
        var wanted: [PeerID: [Digest]] = [:]
        for entry in entries {
            guard let layer = Digest(hex: entry.id) else { continue }
            for holder in entry.keepers { wanted[holder, default: []].append(layer) }
        }
        let calls = PeerClient(dialer: peers.cluster)
        return await withTaskGroup(of: Set<Digest>.self) { group in
            for (holder, layers) in wanted {
                group.addTask {
                    var kept: Set<Digest> = []
                    for start in stride(from: 0, to: layers.count, by: PeerMessage.layersMax) {
                        let some = Array(layers[start..<min(layers.count, start + PeerMessage.layersMax)])
                        // Stop at the first call that the holder does not answer.
                        guard let answer = try? await calls.lease(some, at: holder) else { break }
                        kept.formUnion(answer)
                    }
                    return kept
                }
            }
            return await group.reduce(into: []) { $0.formUnion($1.map(\.hex)) }
        }
    }

    private func blobUsage() throws -> [CacheUsage] {
        try stores.blobs.list().compactMap { blob in
            guard let facts = stores.blobs.facts(of: blob) else { return nil }
            var usage = CacheUsage(
                id: "\(blob)", kind: "regular", size: facts.bytes, created: facts.written)
            usage.lastUsed = facts.read
            usage.text = "blobs of images and downloads"
            usage.owner = PersistentDirectory(path: stores.blobs.path(of: blob)).owner ?? .root
            usage.isInUse = stores.blobs.isInUse(blob)
            return usage
        }
    }

    private func directoryUsage(
        _ contexts: [LocalSources.Usage],
        _ repositories: [(name: String, directory: PersistentDirectory, isInUse: Bool)]
    ) -> [CacheUsage] {
        let mounts = steps.cacheMounts().map { ($0.name, $0.directory, $0.isInUse, "exec.cachemount", nil as Digest?) }
        let contexts = contexts.map {
            ($0.name, $0.directory, $0.isInUse, LayerMetadata.Kind.localSource.rawValue, $0.layer)
        }
        let repositories = repositories.map {
            ($0.name, $0.directory, $0.isInUse, "regular", nil as Digest?)
        }
        return (mounts + contexts + repositories).compactMap { name, directory, isInUse, kind, layer in
            guard let facts = directory.usage else { return nil }
            var usage = CacheUsage(
                id: name, kind: kind, size: directory.bytes(isInUse: isInUse), created: facts.created * Self.second)
            usage.lastUsed = facts.lastUsed * Self.second
            usage.useCount = facts.uses
            usage.text = facts.text
            usage.isMutable = true
            usage.owner = settings.scopes.owner(of: CacheScope(directory.scopePath) ?? .root)
            usage.isInUse = isInUse
            // The layer shares the directory's files, which stay on the disk until both are removed.
            usage.parents = layer.map { [$0.hex] } ?? []
            return usage
        }
    }

    /// Returns the usage of partially fetched layers.
    private func pullUsage() throws -> [CacheUsage] {
        try stores.snapshots.partialPulls.list().compactMap { layer, path, isInUse in
            let directory = PersistentDirectory(path: path)
            guard let facts = directory.usage else { return nil }
            var usage = CacheUsage(
                id: Self.pullPrefix + layer.hex, kind: "regular", size: TreeDiskUsage(of: path).bytes,
                created: facts.created * Self.second)
            usage.lastUsed = facts.lastUsed * Self.second
            usage.text = "partially fetched layer"
            usage.isInUse = isInUse
            return usage
        }
    }

    /// Returns the usage of the node's internal data, which has its own limits.
    ///
    /// A small amount is not reported.
    private func internalUsage() -> [CacheUsage] {
        let names = [
            "records.sqlite", "records.sqlite-wal", "records.sqlite.corrupt", "layer-blobs", "downloads", "history",
            "saved-images",
        ]
        let bytes = names.reduce(0) { $0 + TreeDiskUsage(of: "\(settings.root)/\($1)").bytes }
        guard bytes >= Self.internalBytesMin else { return [] }
        let created = PersistentDirectory(path: settings.root + "/history").usage?.created ?? 0
        var usage = CacheUsage(id: "node", kind: "internal", size: bytes, created: created * Self.second)
        usage.text = "build history and cache records"
        usage.isInUse = true
        return [usage]
    }
}

/// The eviction of cache entries that are not in use.
extension Node: CollectedStorage {
    /// The number of layers whose records are deleted in one transaction, during which builds wait.
    private static let removalBatchSize = 256

    package func removeUsage(
        _ records: [CacheUsage], removed: @escaping @Sendable (CacheUsage) async throws -> Void
    ) async throws {
        try await removeUsage(records, leasedUntil: nil, removed: removed)
    }

    /// Removes the entries that are not in use.
    ///
    /// Once the leases have expired, it skips those that rely on a peer's replica.
    package func removeUsage(
        _ records: [CacheUsage], leasedUntil: ContinuousClock.Instant?,
        removed: @escaping @Sendable (CacheUsage) async throws -> Void
    ) async throws {
        // The next scan updates the sizes of the scopes.
        if records.contains(where: { !$0.scope.isRoot }) { await executing.disk.recordActivity() }
        var layers: [(Digest, CacheUsage)] = []
        // Remove other entries before layers, so that a full disk has space for the changes to the records.
        for usage in records {
            if !usage.isMutable, let layer = Digest(hex: usage.id) {
                layers.append((layer, usage))
            } else if try await remove(usage) {
                try await removed(usage)
            }
        }
        guard !layers.isEmpty else { return }
        try await remove(layers, leasedUntil, removed)
        try await BlockingThread.run { [index = executing.loader.index, snapshots = stores.snapshots] in
            index.prune { snapshots.contains($0) }
            // The cached manifests and trees of these layers have been freed.
            Heap.trim()
        }
    }

    package func recycle(_ layer: Digest) async -> RecycledLayer? {
        // A running build reads its context again to export its cache, or to repeat a step.
        guard await !coordinator.solver.hasResult(with: layer),
            !executing.records.beginEviction([layer]).isEmpty
        else { return nil }
        defer { executing.records.finishEviction(of: [layer]) }
        return try? await BlockingThread.run { [stores] in
            guard try stores.records.keys(using: layer).isEmpty else { return nil }
            let recycled = try RecycledLayer(layer, from: stores.snapshots)
            try stores.records.delete([], layers: [layer])
            return recycled
        }
    }

    /// Removes an entry other than a layer, unless it is in use.
    ///
    /// Returns whether it was removed.
    private func remove(_ usage: CacheUsage) async throws -> Bool {
        if usage.kind == "exec.cachemount" {
            return try await BlockingThread.run { [steps] in steps.removeCacheMount(usage.id) }
        }
        if !usage.isMutable, usage.id.hasPrefix(Self.scopePrefix) { return try await removeRecords(of: usage.scope) }
        if usage.id.hasPrefix(RepositoryStore.namePrefix) {
            return await executing.repositories.store.remove(usage.id)
        }
        if usage.isMutable { return await coordinator.local.remove(usage.id) }
        if usage.id.hasPrefix(Self.pullPrefix), let layer = Digest(hex: usage.id.dropFirst(Self.pullPrefix.count)) {
            return try await BlockingThread.run { [pulls = stores.snapshots.partialPulls] in pulls.remove(layer) }
        }
        guard let blob = Digest(usage.id) else { return false }
        return try stores.blobs.evict(blob)
    }

    /// Deletes the records of a scope that have no layers of their own; returns whether there were any.
    private func removeRecords(of scope: CacheScope) async throws -> Bool {
        let keys = try await BlockingThread.run { [stores] in try stores.records.keysWithoutOwnLayers(in: scope) }
        guard !keys.isEmpty else { return false }
        await peers.digests.remove(try keys.flatMap { try [$0] + stores.records.aliases(of: $0) })
        // This fails on a full disk, which must not prevent the eviction of layers.
        let isDeleted = (try? stores.records.delete(keys, layers: [])) != nil
        try await readvertise(Set(keys))
        return isDeleted
    }

    /// Removes layers with their records, except those that are pinned, awaited or leased to a peer.
    private func remove(
        _ wanted: [(layer: Digest, usage: CacheUsage)], _ leasedUntil: ContinuousClock.Instant?,
        _ removed: (CacheUsage) async throws -> Void
    ) async throws {
        let condemned = executing.records.beginEviction(await unneeded(wanted.map(\.layer)))
        defer { executing.records.finishEviction(of: condemned) }
        // Lookups no longer find these layers, but one may just have done so.
        if stores.blobs.hasLeases || server.drains.own.hasPeerCalls {
            try await Task.sleep(for: settings.process.evictionDelay)
        }
        let layers = await unneeded(condemned)
        let usages = Dictionary(wanted) { first, _ in first }
        // Never advertise a record whose layers are gone: withdraw the keys, wait a gossip period, then delete records
        // and layers.
        let isLast = layers.count == stores.snapshots.totals.layers
        let keys = Set(
            try layers.flatMap { try stores.records.keys(using: $0) }
                + stores.records.keysWithoutLayers(onlyStale: !isLast))
        await peers.digests.remove(try keys.flatMap { try [$0] + stores.records.aliases(of: $0) })
        do { try await remove(layers, usages, keys, isLast: isLast, leasedUntil, removed) } catch {
            // The caller has disconnected. Advertise the remaining records to the other nodes again.
            try await readvertise(keys)
            throw error
        }
        try await readvertise(keys)
    }

    /// Removes layers whose keys are no longer advertised.
    private func remove(
        _ layers: [Digest], _ usages: [Digest: CacheUsage], _ keys: Set<CacheKey>, isLast: Bool,
        _ leasedUntil: ContinuousClock.Instant?, _ removed: (CacheUsage) async throws -> Void
    ) async throws {
        if !keys.isEmpty, !peers.cluster.livePeers.isEmpty { try await Task.sleep(for: peers.gossipPeriod) }
        // This fails on a full disk, which must not prevent the eviction. The next garbage collection repeats it.
        try? stores.records.delete(stores.records.keysWithoutLayers(onlyStale: !isLast), layers: [])
        for start in stride(from: 0, to: layers.count, by: Self.removalBatchSize) {
            let areLeasesValid = leasedUntil.map { ContinuousClock.now < $0 } ?? true
            let some = try await unneeded(Array(layers[start..<min(layers.count, start + Self.removalBatchSize)]))
                .filter { areLeasesValid || usages[$0]?.isElsewhere != true }
                // Another scope may have stored a record with the layer since the report.
                .filter { try !stores.records.isNeeded($0, outside: usages[$0]?.scope ?? .root) }
            let gone = try await BlockingThread.run { [stores] in try Self.remove(some, from: stores) }
            for layer in gone {
                if let usage = usages[layer] { try await removed(usage) }
            }
        }
    }

    /// Advertises the keys again whose records still exist.
    private func readvertise(_ keys: Set<CacheKey>) async throws {
        let entries = try keys.flatMap { key in
            guard let record = try stores.records.record(for: key) else { return [MapEntry]() }
            return try ([key] + stores.records.aliases(of: key)).map {
                MapEntry(key: $0, cost: record.cost, lastUsed: record.lastUsed)
            }
        }
        if !entries.isEmpty { await peers.digests.add(entries) }
    }

    /// Returns the layers that no build of this node awaits, and that are neither pinned nor leased.
    private func unneeded(_ layers: [Digest]) async -> [Digest] {
        let awaited = await coordinator.solver.neededLocalLayers
        return layers.filter {
            !stores.snapshots.isPinned($0) && !executing.records.isLeased($0) && !awaited.contains($0)
        }
    }

    /// Removes layers and the records that need them.
    ///
    /// Returns the removed layers.
    private static func remove(_ layers: [Digest], from stores: NodeStores) throws -> [Digest] {
        let keys = Array(Set(try layers.flatMap { try stores.records.keys(using: $0) }))
        do {
            try stores.records.delete(keys, layers: layers)
        } catch {
            // On a full disk, the database can change only after space is freed. Lookups skip records whose layers are
            // gone.
            for layer in layers { try? stores.snapshots.remove(layer) }
            try stores.records.delete(keys, layers: layers)
        }
        var gone: [Digest] = []
        for layer in layers {
            do { try stores.snapshots.remove(layer) } catch SnapshotError.layerInUse { continue }
            gone.append(layer)
        }
        return gone
    }
}

/// The background maintenance of the layers' sizes and last-used times.
extension Node {
    /// The interval between writes of the last-used times, which bounds what a crash loses.
    private static let flushInterval = Duration.seconds(60)
    /// The number of flushes between two reconciliations with the disk: one hour.
    private static let flushesPerReconciliation = 60
    /// The number of manifests that are read at once, before pausing for builds.
    private static let readBatchSize = 16
    private static let readBatchDelay = Duration.milliseconds(20)

    /// Periodically flushes the last-used times and reconciles the layers with the disk, until the task is cancelled.
    func maintainLayerMetadata() async {
        var count = 0
        while !Task.isCancelled {
            if count % Self.flushesPerReconciliation == 0 {
                do { try await reconcileLayerSizes() } catch is CancellationError { return } catch {
                    logger.warning("cannot determine the sizes of layers", metadata: ["error": "\(error)"])
                }
            }
            count += 1
            do { try await Task.sleep(for: Self.flushInterval) } catch { return }
            flushUsageTimes()
        }
    }

    func flushUsageTimes() {
        do { try root.stores.records.flush() } catch {
            logger.warning("cannot write last-used times", metadata: ["error": "\(error)"])
        }
    }

    /// Determines the sizes of layers that have no metadata, such as after the record store was replaced.
    func reconcileLayerSizes() async throws {
        let unsized = try root.stores.snapshots.recount()
        for start in stride(from: 0, to: unsized.count, by: Self.readBatchSize) {
            let some = unsized[start..<min(unsized.count, start + Self.readBatchSize)]
            try root.stores.records.addMetadata(
                some.compactMap { layer in
                    guard let created = root.stores.snapshots.created(layer),
                        let bytes = try? root.stores.snapshots.bytes(of: layer)
                    else { return nil }
                    return (layer, LayerMetadata(bytes: bytes, created: created))
                })
            try await Task.sleep(for: Self.readBatchDelay)
        }
    }
}
