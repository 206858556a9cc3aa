/// The age limit for the results that one build reuses (`--cache-ttl`).
///
/// Ages are measured at the start of the build, so its own results never expire while it runs.
package struct CacheExpiry: Hashable, Sendable {
    /// The time to live in nanoseconds.
    package let ttl: Int64
    /// The start of the build in Unix nanoseconds.
    package let started: Int64

    /// Nil unless both are positive.
    package init?(ttl: Int64, started: Int64) {
        guard ttl > 0, started > 0 else { return nil }
        self.ttl = ttl
        self.started = started
    }

    /// Applies the shortest of the positive `ttls`; nil if there is none.
    package init?(shortestOf ttls: [Duration], started: Int64) {
        guard let shortest = ttls.filter({ $0 > .zero }).min() else { return nil }
        self.init(ttl: Int64(clamping: shortest.attoseconds / 1_000_000_000), started: started)
    }

    /// Whether a run that ended at `time`, in Unix nanoseconds, is too old.
    ///
    /// A run expires up to a tenth of the TTL early, so that the steps of one day do not all run again together. That
    /// jitter derives from `time`, so all nodes and builds agree on it.
    package func hasExpired(runEndedAt time: Int64) -> Bool {
        var random = SplitMix64(seed: UInt64(bitPattern: time))
        let jitter = Int64(random.next() % UInt64(ttl / 10 + 1))
        return time < started - (ttl - jitter)
    }
}
