/// Estimates the node's disk usage between full scans, and decides when garbage collection is due.
///
/// A scan reads many directories. Between scans, any decrease of free space counts as the node's own usage; the next
/// scan corrects this overestimate. Space that other programs free can hide that decrease, so new layers always count.
/// Times are in nanoseconds.
package struct DiskUsageTracker: Sendable {
    /// The delay before the next run after one that could not free enough space, because data in use may be released by
    /// then.
    ///
    /// It doubles after each such run until new work starts.
    package static let backoffMin: Int64 = 10_000_000_000
    package static let backoffMax: Int64 = 600_000_000_000
    /// The time between runs while the node has work.
    package static let activeInterval: Int64 = 60_000_000_000
    /// The time between runs while the node is idle; entries still expire.
    package static let idleInterval: Int64 = 3_600_000_000_000
    /// Periodic runs take at most the node's time divided by this, however large the cache is.
    package static let costDivisor: Int64 = 20
    /// An early run starts when work has used the space between the free space target and the hard limit, divided by
    /// this.
    private static let earlyRunDivisor: Int64 = 4

    private var total: Int64?
    private var free: Int64 = 0
    /// The size of the node's layers when it was last recorded.
    private var layerBytes: Int64?
    /// The growth of the layers since the last scan started, and the part of it that precedes the current scan.
    private var growth: (sinceScan: Int64, beforeCurrent: Int64) = (0, 0)
    private var collected: Int64?
    /// The duration of the last run.
    private var cost: Int64 = 0
    /// The time after the last run during which a lack of space starts no new one.
    private var backoff: Int64 = 0
    /// Whether work has started since the last scan began.
    private var hasActivity = true
    /// The free space that the last run would have left without concurrent writes.
    private var plannedFree: Int64?
    /// The size of the entries that the current run is evicting.
    private var evictingBytes: Int64 = 0

    package init() {}

    /// Records the current size of the node's layers.
    package mutating func record(layerBytes bytes: Int64) {
        growth.sinceScan += max(0, bytes - (layerBytes ?? bytes))
        layerBytes = bytes
    }

    /// Records the start of a scan, which includes the layers recorded so far and may miss later ones.
    package mutating func beginScan() {
        growth.beforeCurrent = growth.sinceScan
        hasActivity = false
    }

    /// Records that a run starts to evict entries of this size, until it records its result or ends.
    package mutating func beginEviction(of bytes: Int64) { evictingBytes = bytes }

    /// Records the free space that a run's evictions should result in.
    package mutating func record(plannedFree free: Int64) { plannedFree = free }

    /// Records the result of a scan: the node's total usage and the free space at that time.
    package mutating func record(total: Int64, free: Int64) {
        self.total = total
        self.free = free
        evictingBytes = 0
        growth = (growth.sinceScan - growth.beforeCurrent, 0)
    }

    /// Records a run from `began` to `now`, and whether it freed the requested space.
    package mutating func collected(since began: Int64, at now: Int64, hasSpace: Bool) {
        collected = now
        evictingBytes = 0
        cost = max(0, now - began)
        backoff = hasSpace ? 0 : min(max(2 * backoff, Self.backoffMin), Self.backoffMax)
    }

    /// Records that work starts, which shortens the time until the next periodic run.
    package mutating func recordActivity() {
        hasActivity = true
        backoff = min(backoff, Self.backoffMin)
    }

    /// Estimates the node's usage when the disk has `free` bytes; nil before the first scan.
    package func total(whenFree free: Int64) -> Int64? { total.map { $0 + max(growth.sinceScan, self.free - free) } }

    /// Whether work that needs `space` bytes must wait for garbage collection, given `free` bytes on disk.
    ///
    /// Before the first scan only the free space counts, because a scan may take longer than the work.
    package func needsGC(for space: Int64, free: Int64, below hardLimit: DiskHardLimit, now: Int64) -> Bool {
        if isBackingOff(at: now) { return false }
        let expected = expectedFree(free, above: hardLimit)
        guard let total = total(whenFree: free) else { return expected - space < hardLimit.freeBytesMin }
        return !hardLimit.admits(space, total: total, free: expected)
    }

    /// Whether the last run could not free enough, and it is too early for another one.
    package func isBackingOff(at now: Int64) -> Bool { collected.map { now - $0 < backoff } ?? false }

    /// Returns the free space that work may count on when the disk has `free` bytes.
    ///
    /// An eviction takes seconds, because peers must learn of it first. Meanwhile, its entries count as free, up to
    /// half of the hard limit's free space; the other half is for steps that write more than expected.
    package func expectedFree(_ free: Int64, above hardLimit: DiskHardLimit) -> Int64 {
        free + min(evictingBytes, hardLimit.freeBytesMin / 2)
    }

    /// Whether a run should start ahead of the next periodic one, so that it ends before work reaches the hard limit.
    ///
    /// `target` is the free space that the policies keep. If the last run could not reach it, only later writes count.
    package func needsEarlyGC(free: Int64, target: Int64, above hardLimit: DiskHardLimit, now: Int64) -> Bool {
        guard hasActivity, let collected, let plannedFree, now - collected >= backoff else { return false }
        let margin = (target - hardLimit.freeBytesMin) / Self.earlyRunDivisor
        return margin > 0 && free <= min(target, plannedFree) - margin
    }

    /// Returns the time until a cache scope at its limit may start a run, so that it cannot keep the node scanning.
    package func delayOfScopeRun(at now: Int64) -> Int64 { collected.map { max(0, $0 + 2 * cost - now) } ?? 0 }

    /// Whether a periodic run is due.
    package func isDue(at now: Int64) -> Bool {
        guard let collected else { return true }
        return now - collected >= max(hasActivity ? Self.activeInterval : Self.idleInterval, cost * Self.costDivisor)
    }
}
