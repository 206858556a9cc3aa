internal import CacheMap
package import Solver
internal import Synchronization

/// The records that peers have sent, and leased, to one build ahead of its lookups.
package final class PrefetchedRecords: Sendable {
    /// The prefetched records of a lookup's build, and the steps whose records it prefetches in turn.
    package struct Lookahead: Sendable {
        let records: PrefetchedRecords
        /// Called only if a peer is asked for the record.
        let steps: @Sendable () async -> KeyLookahead
    }

    /// The time for which a record is used; its lease must outlast this and the interval of the renewals.
    private static let ttl = Duration.seconds(5)
    private static let recordsMax = 4_096

    private let records = Mutex<[CacheKey: (record: FoundRecord, expires: ContinuousClock.Instant)]>([:])

    package init() {}

    package func lookahead(_ steps: @escaping @Sendable () async -> KeyLookahead) -> Lookahead {
        Lookahead(records: self, steps: steps)
    }

    /// Keeps a record under its scoped key, unless there are too many.
    func add(_ record: FoundRecord, for key: CacheKey) {
        records.withLock { if $0.count < Self.recordsMax { $0[key] = (record, .now + Self.ttl) } }
    }

    /// Returns a record once, so that a repeated lookup asks the peers.
    func take(_ key: CacheKey) -> FoundRecord? {
        records.withLock { $0.removeValue(forKey: key) }.flatMap { $0.expires > .now ? $0.record : nil }
    }
}
