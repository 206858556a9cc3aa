internal import GarbageCollection
package import Interfaces

/// What clients ask of a node's disk.
extension GarbageCollector {
    /// Tells what matches a request, or removes it and tells what has gone.
    ///
    /// - Throws: when a filter cannot be read, before anything goes, and what `tell` throws: then the rest stays.
    package nonisolated func answer(
        _ request: UsageRequest, tell: @escaping Account.Listener
    ) async throws -> DiskBytes {
        // Before its start a node has nothing to say.
        guard let account = await account else { throw CancellationError() }
        switch request {
        case .list(let filters):
            let filter = try UsageFilter(filters)
            for record in try await account.report().records where filter.matches(record) { try await tell(record) }
        case .prune(let policy):
            _ = try UsageFilter(policy.filters)
            var plan = GCPlan(try await account.report(), now: UnixTime.now())
            try plan.apply(policy)
            if !plan.removals.isEmpty { try await account.remove(plan.removals, nil, tell) }
        }
        let disk = disk()
        return DiskBytes(free: disk?.free ?? 0, total: disk?.total ?? 0)
    }
}
