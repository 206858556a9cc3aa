package import CacheMap
package import CacheRecords
package import Cluster
package import ClusterModel
package import Logging
internal import Tasks

/// Deletes the records that invalidations have made obsolete, and withdraws their keys from the cache map.
///
/// Lookups do not depend on sweeps.
package struct InvalidationSweeper: NodeComponent {
    /// The delay between sweeps, each of which reads all records.
    private static let sweepDelay = Duration.seconds(5)

    private let invalidations: Invalidations
    private let store: RecordStore
    private let digests: CacheMapShell
    private let logger: Logger

    package init(_ invalidations: Invalidations, store: RecordStore, digests: CacheMapShell, logger: Logger) {
        self.invalidations = invalidations
        self.store = store
        self.digests = digests
        self.logger = logger
    }

    package var stateUsage: [StateLimit: Int] { [.invalidations: invalidations.table.usage] }

    /// Sweeps after each change of the table, until the task is cancelled.
    package func run() async {
        for await _ in invalidations.changes {
            // First, because the compaction forgets entries that have expired.
            await Self.sweep(invalidations.table, in: store, digests: digests, logger: logger)
            await invalidations.compact()
            try? await Task.sleep(for: Self.sweepDelay)
        }
    }

    /// Deletes the records that a table invalidates.
    package static func sweep(
        _ table: InvalidationTable, in store: RecordStore, digests: CacheMapShell, logger: Logger
    ) async {
        do {
            let deleted = try await BlockingThread.run { try store.sweep(table) }
            guard !deleted.isEmpty else { return }
            await digests.remove(deleted)
            // The replacement of a deleted record may have been announced just before.
            let replaced = try deleted.compactMap { key in
                try store.record(for: key).map { MapEntry(key: key, cost: $0.cost, lastUsed: $0.lastUsed) }
            }
            if !replaced.isEmpty { await digests.add(replaced) }
        } catch {
            logger.error("cannot delete invalidated cache records", metadata: ["error": "\(error)"])
        }
    }
}
