internal import Authorization
package import Cluster
internal import ClusterModel
internal import Files
package import Interfaces
internal import Tasks

/// The storage that a `GarbageCollector` scans and evicts from.
///
/// No method may block, because every request for space waits for the collector.
protocol CollectedStorage: Sendable {
    func diskUsage() async throws -> DiskUsageReport
    /// Frees about `bytes` without evicting anything, by storing equal files of `entries` once; returns whether it freed any.
    func deduplicate(_ entries: [CacheUsage], freeing bytes: Int64) async throws -> Bool
    /// Requests leases from other nodes, and returns the ids of the entries that they keep for `RecordIndex.leaseTTL`.
    func leaseAtHolders(_ entries: [CacheUsage]) async -> Set<String>
    /// Evicts entries and reports each evicted one.
    ///
    /// It skips entries that came into use since the report, and those whose leases at other nodes have expired.
    /// `leasedUntil` is the expiry of those leases; nil if no eviction relies on another node's replica.
    func removeUsage(
        _ records: [CacheUsage], leasedUntil: ContinuousClock.Instant?,
        removed: @escaping @Sendable (CacheUsage) async throws -> Void
    ) async throws
}

/// All data of a node that `du` lists: its layers, and the entries that its components report.
package struct NodeCache: LocalCache, CollectedStorage, NodeComponent {
    private let layers: CachedLayers
    private let owners: [any CacheOwner]
    private let disk: GarbageCollector
    private let scopeUsage: ScopeUsageCounters
    private let size: CacheSize
    private let isBusy: @Sendable () -> Bool

    /// `isBusy` returns whether the node works for a build.
    package init(
        layers: CachedLayers, owners: [any CacheOwner], disk: GarbageCollector, scopeUsage: ScopeUsageCounters,
        size: CacheSize, isBusy: @escaping @Sendable () -> Bool
    ) {
        self.layers = layers
        self.owners = owners
        self.disk = disk
        self.scopeUsage = scopeUsage
        self.size = size
        self.isBusy = isBusy
    }

    package func run() async {
        async let collections: Void = disk.run(on: self)
        // The garbage collector reports failures of its own scans.
        await size.refresh(isBusy: isBusy) { _ = try? await diskUsage() }
        await collections
    }

    package func diskUsage() async throws -> DiskUsageReport {
        try await layers.trim()
        var entries = try await layers.usage()
        for (position, owner) in owners.enumerated() {
            for var entry in try await owner.cacheUsage() {
                entry.component = position
                entries.append(entry)
            }
        }
        entries = try await BlockingThread.run { [entries] in try layers.withSizes(layers.withScopes(entries)) }
        for owner in owners { entries = await owner.folding(entries) }
        let space = disk.disk()
        let report = DiskUsageReport(records: entries, freeBytes: space?.free ?? 0, diskBytes: space?.total ?? 0)
        scopeUsage.measured(report.withSavedImagesInRoot.bytesByScope)
        size.measured(entries.reduce(0) { $0 + $1.size })
        return report
    }

    func deduplicate(_ entries: [CacheUsage], freeing bytes: Int64) async throws -> Bool {
        try await layers.deduplicate(entries, freeing: bytes)
    }

    func leaseAtHolders(_ entries: [CacheUsage]) async -> Set<String> { await layers.leaseAtHolders(entries) }

    package func removeUsage(
        _ records: [CacheUsage], removed: @escaping @Sendable (CacheUsage) async throws -> Void
    ) async throws {
        try await removeUsage(records, leasedUntil: nil, removed: removed)
    }

    func removeUsage(
        _ records: [CacheUsage], leasedUntil: ContinuousClock.Instant?,
        removed: @escaping @Sendable (CacheUsage) async throws -> Void
    ) async throws {
        defer { size.invalidate() }
        // The next scan updates the sizes of the scopes.
        if records.contains(where: { !$0.scope.isRoot }) { await disk.recordActivity() }
        // Remove other entries before layers, so that a full disk has space for the changes to the records.
        for entry in records {
            if let position = entry.component, try await owners[position].evict(entry) { try await removed(entry) }
        }
        try await layers.remove(records.filter { $0.component == nil }, leasedUntil: leasedUntil, removed: removed)
    }
}
