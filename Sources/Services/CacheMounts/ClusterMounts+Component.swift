package import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Files
package import Interfaces
internal import OCI
internal import Tasks
internal import Worker

extension ClusterMounts: NodeComponent {
    package func register(in services: inout PeerServiceRegistry) {
        services.register(.mounts) { try await self.serve($0, from: $1) }
    }

    package func drainReplicator() -> (any DrainReplicator)? {
        // The next step on a peer must get the writes even if the bucket is away.
        MountReplicator(self).unless(drainedTo: bucket) { [dialer] in dialer.peersInService.isEmpty }
    }

    package func stop(leaving: Bool) async { dropJournals() }

    package func cacheUsage() async throws -> [CacheUsage] {
        // A mount's own attributes may have left no room for that of its scope.
        let scopes = Dictionary(uniqueKeysWithValues: all.map { ($0.directory, $0.state.scope) })
        return try await BlockingThread.run { [shelf, settings] in
            shelf.directories.compactMap { directory, isInUse in
                CacheUsage(
                    directory.metadata, id: directory.name, kind: "exec.cachemount",
                    isInUse: isInUse, scope: scopes[directory], settings.scopes)
            }
        }
    }

    /// Counts the snapshot layer of a cache mount as part of its directory, because they are evicted together.
    package func folding(_ records: [CacheUsage]) async -> [CacheUsage] {
        let versions = snapshotLayers
        guard !versions.isEmpty else { return records }
        let layers = Set(versions.values.map(\.hex))
        var sizes = Dictionary(records.filter { layers.contains($0.id) }.map { ($0.id, $0) }) { first, _ in first }
        return records.filter { !layers.contains($0.id) }.map { record in
            var record = record
            if let layer = versions[record.id], let usage = sizes.removeValue(forKey: layer.hex) {
                record.size += usage.size
                record.inodes += usage.inodes
            }
            return record
        }
    }

    package func evict(_ entry: CacheUsage) async throws -> Bool {
        try await BlockingThread.run { self.shelf.remove(entry.id, for: self) }
    }
}

extension MountReplicator: DrainReplicator {
    package func replicateForDrain() async { await runPass() }

    package var remainder: DrainRemainder { DrainRemainder(remaining, "cache mount", lastError: lastError) }
}
