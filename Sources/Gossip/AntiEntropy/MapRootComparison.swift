internal import ClusterModel

/// Compares this node's root hash over the cache maps with those of its peers.
///
/// Updates in flight make roots differ briefly. A difference is reported only if this node's root has not changed for 2
/// periods, or no peer has shown an equal root for that long.
struct MapRootComparison: Hashable, Sendable {
    private(set) var own: UInt32 = 0
    private var changedAt: MonotonicInstant
    private var agreedAt: MonotonicInstant
    private var reportAllowedAt: MonotonicInstant

    static let timeoutPeriods = 2.0
    /// The minimum time between two reports, in periods; one fetch can repair many differences.
    static let reportPeriods = 1.0

    init(at now: MonotonicInstant) {
        changedAt = now
        agreedAt = now
        reportAllowedAt = now
    }

    mutating func change(to root: UInt32, at now: MonotonicInstant) {
        guard root != own else { return }
        own = root
        changedAt = now
    }

    /// Decides whether to report a differing root now, and if so records the report.
    mutating func differs(_ other: UInt32, at now: MonotonicInstant, period: Duration) -> Bool {
        guard other != own else {
            agreedAt = now
            return false
        }
        let timeout = period * Self.timeoutPeriods
        guard now - changedAt > timeout || now - agreedAt > timeout, now >= reportAllowedAt else { return false }
        reportAllowedAt = now + period * Self.reportPeriods
        return true
    }
}
