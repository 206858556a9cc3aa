internal import CacheMap
internal import CacheRecords
internal import Cluster
internal import ClusterCache
internal import ContentStore
internal import Coordinator
internal import Execution
internal import GitSource
internal import ImageSource
package import Interfaces
internal import OCI
internal import Snapshots
internal import Tasks
internal import Worker

/// How a node lets go of what it keeps, unless somebody needs it.
extension Node {
    /// Layers whose records are deleted with one write to the disk; builds wait meanwhile.
    private static let removedAtOnce = 256

    package func removeUsage(
        _ records: [CacheUsage], removed: @escaping @Sendable (CacheUsage) async throws -> Void
    ) async throws {
        try await removeUsage(records, promisedUntil: nil, removed: removed)
    }

    /// Removes what is not in use; after `promisedUntil` only what does not count on another node's copy.
    func removeUsage(
        _ records: [CacheUsage], promisedUntil: ContinuousClock.Instant?,
        removed: @escaping @Sendable (CacheUsage) async throws -> Void
    ) async throws {
        var layers: [(Digest, CacheUsage)] = []
        // The rest first: a full disk has room for the records' changes then.
        for usage in records {
            if !usage.isMutable, let layer = Digest(hex: usage.id) {
                layers.append((layer, usage))
            } else if try await remove(usage) {
                try await removed(usage)
            }
        }
        guard !layers.isEmpty else { return }
        try await remove(layers, promisedUntil, removed)
        try await BlockingThread.run { [index = executing.loader.index, snapshots = stores.snapshots] in
            index.forgetLayers { snapshots.contains($0) }
        }
    }

    /// Removes what is no layer, unless it is in use; returns whether it is gone.
    private func remove(_ usage: CacheUsage) async throws -> Bool {
        if usage.kind == "exec.cachemount" {
            return try await BlockingThread.run { [steps] in steps.removeCacheMount(usage.id) }
        }
        if usage.id.hasPrefix(RepositoryStore.namePrefix) {
            return await executing.repositories.store.remove(usage.id)
        }
        if usage.isMutable { return await coordinator.local.remove(usage.id) }
        if usage.id.hasPrefix(Self.pullPrefix), let layer = Digest(hex: usage.id.dropFirst(Self.pullPrefix.count)) {
            return try await BlockingThread.run { [pulls = stores.snapshots.partialPulls] in pulls.remove(layer) }
        }
        guard let blob = Digest(usage.id) else { return false }
        return try stores.blobs.collect(blob)
    }

    /// Removes layers with their records, except those that are served, built on, awaited or promised to a peer.
    private func remove(
        _ wanted: [(layer: Digest, usage: CacheUsage)], _ promisedUntil: ContinuousClock.Instant?,
        _ removed: (CacheUsage) async throws -> Void
    ) async throws {
        let condemned = executing.records.condemn(await unneeded(wanted.map(\.layer)))
        defer { executing.records.finishCollection(of: condemned) }
        // Nobody finds them from here on, but somebody may just have done so.
        if stores.blobs.isInWork { try await Task.sleep(for: settings.process.evictionDelay) }
        let layers = await unneeded(condemned)
        let usages = Dictionary(wanted) { first, _ in first }
        // Nobody must be told of a record whose layers go: the keys first, a period later the records, then the layers.
        let isLast = layers.count == stores.snapshots.totals.layers
        let keys = Set(
            try layers.flatMap { try stores.records.keys(using: $0) }
                + stores.records.keysWithoutLayers(onlyStale: !isLast))
        await peers.digests.remove(try keys.flatMap { try [$0] + stores.records.aliases(of: $0) })
        do { try await remove(layers, usages, keys, isLast: isLast, promisedUntil, removed) } catch {
            // Whoever was to hear of it has gone: what is left is there for the other nodes again.
            try await announceAgain(keys)
            throw error
        }
        try await announceAgain(keys)
    }

    /// Removes layers whose keys other nodes are no longer told of.
    private func remove(
        _ layers: [Digest], _ usages: [Digest: CacheUsage], _ keys: Set<CacheKey>, isLast: Bool,
        _ promisedUntil: ContinuousClock.Instant?, _ removed: (CacheUsage) async throws -> Void
    ) async throws {
        if !keys.isEmpty, !peers.cluster.livePeers.isEmpty { try await Task.sleep(for: peers.gossipPeriod) }
        // On a full disk this fails, and must not keep the layers from going; the next garbage collection repeats it.
        try? stores.records.delete(stores.records.keysWithoutLayers(onlyStale: !isLast), layers: [])
        for start in stride(from: 0, to: layers.count, by: Self.removedAtOnce) {
            let isPromised = promisedUntil.map { ContinuousClock.now < $0 } ?? true
            let some = await unneeded(Array(layers[start..<min(layers.count, start + Self.removedAtOnce)]))
                .filter { isPromised || usages[$0]?.isElsewhere != true }
            let gone = try await BlockingThread.run { [stores] in try Self.remove(some, from: stores) }
            for layer in gone {
                if let usage = usages[layer] { try await removed(usage) }
            }
        }
    }

    /// Tells the others of those keys again whose records have stayed.
    private func announceAgain(_ keys: Set<CacheKey>) async throws {
        let entries = try keys.flatMap { key in
            guard let record = try stores.records.record(for: key) else { return [MapEntry]() }
            return try ([key] + stores.records.aliases(of: key)).map {
                MapEntry(key: $0, cost: record.cost, lastUsed: record.lastUsed)
            }
        }
        if !entries.isEmpty { await peers.digests.add(entries) }
    }

    /// Those layers that no build of this node awaits, and no snapshot, transfer or promise needs.
    private func unneeded(_ layers: [Digest]) async -> [Digest] {
        let awaited = await coordinator.solver.awaitedHere
        return layers.filter {
            !stores.snapshots.isNeeded($0) && !executing.records.isLeased($0) && !awaited.contains($0)
        }
    }

    /// Removes layers and the records that need them; returns those that are gone.
    private static func remove(_ layers: [Digest], from stores: NodeStores) throws -> [Digest] {
        let keys = Array(Set(try layers.flatMap { try stores.records.keys(using: $0) }))
        do {
            try stores.records.delete(keys, layers: layers)
        } catch {
            // A full disk takes no change before something is gone. Records whose layers are gone are not found.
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
