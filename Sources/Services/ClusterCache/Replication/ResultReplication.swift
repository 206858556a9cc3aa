package import Cluster
package import GarbageCollection
package import Logging

/// Replicates this node's results: continuously for `--min-copies`, and all of them for a drain.
package struct ResultReplication: NodeComponent {
    private let limits: DiskLimits
    private let stores: NodeStores
    private let records: RecordIndex
    private let digests: CacheMapShell
    private let dialer: any PeerDialer
    private let counters: RuntimeCounters
    private let logger: Logger

    package init(
        _ limits: DiskLimits, stores: NodeStores, records: RecordIndex, digests: CacheMapShell, dialer: any PeerDialer,
        counters: RuntimeCounters, logger: Logger
    ) {
        self.limits = limits
        self.stores = stores
        self.records = records
        self.digests = digests
        self.dialer = dialer
        self.counters = counters
        self.logger = logger
    }

    package func run() async {
        guard limits.copiesMin > 1 else { return }
        await minCopiesReplicator().run(counters: counters, logger: logger)
    }

    package func drainReplicator() -> (any DrainReplicator)? {
        replicator(copies: 1, costMin: 0).unless(drainedTo: records.bucket)
    }

    func minCopiesReplicator() -> Replicator {
        replicator(copies: limits.copiesMin - 1, costMin: limits.replicatedCostMin)
    }

    private func replicator(copies: Int, costMin: Double) -> Replicator {
        Replicator(copies: copies, costMin: costMin, stores: stores, records: records, digests: digests, dialer: dialer)
    }
}

extension Replicator: DrainReplicator {
    package func replicateForDrain() async { await runPass() }

    package var remainder: DrainRemainder {
        let moved = status.bytes < 10_000_000 ? "\(status.bytes / 1_000) kB" : "\(status.bytes / 1_000_000) MB"
        let results = "\(status.complete) result\(status.complete == 1 ? "" : "s")"
        return DrainRemainder(
            status.remaining, "result", lastError: status.lastError,
            summary: status.complete == 0
                ? "it has no results" : "other nodes have its \(results) (\(moved) transferred)")
    }
}
