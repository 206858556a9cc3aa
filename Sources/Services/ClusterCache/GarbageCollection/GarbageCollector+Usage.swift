internal import ClusterModel
internal import GarbageCollection
package import Interfaces
internal import Tasks

/// Disk usage and prune.
extension GarbageCollector {
    /// Lists or prunes the entries that match a request, and passes each one to `onRecord`.
    ///
    /// - Throws: `FilterError` before anything is evicted; the errors of `onRecord`, which stop the prune.
    package nonisolated func handle(
        _ request: UsageRequest, in cache: any LocalCache,
        onRecord: @escaping @Sendable (CacheUsage) async throws -> Void
    ) async throws -> DiskBytes {
        switch request {
        case .list(let filters, let scope):
            let filter = try UsageFilter(filters)
            let records = try await cache.diskUsage().records
            for record in records where scope.contains(record.scope) && filter.matches(record) {
                try await onRecord(record)
            }
        case .prune(let policy):
            _ = try UsageFilter(policy.filters)
            var plan = GCPlan(try await cache.diskUsage(), now: UnixTime.now())
            try plan.apply(policy)
            if !plan.removals.isEmpty {
                try await cache.removeUsage(plan.removals, removed: onRecord)
            }
        }
        let disk = disk()
        return DiskBytes(free: disk?.free ?? 0, total: disk?.total ?? 0)
    }
}
