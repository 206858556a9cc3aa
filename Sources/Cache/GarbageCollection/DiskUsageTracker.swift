/// Says whether there is room for more work, without an account of all that lies on the disk.
///
/// An account reads many directories. Between two of them whatever the disk has lost counts as the node's own: too much
/// rather than too little, and the next account puts it right. Space that other programs free can hide that loss, so the
/// node's new layers count in any case.
package struct DiskUsageTracker: Sendable {
    /// How long a node waits with the next collection when one did not make the room: what is in use may be over by then.
    ///
    /// Twice as long each time that it did not, until there is work again.
    package static let backoffMin: Int64 = 10_000_000_000
    package static let backoffMax: Int64 = 600_000_000_000
    /// Between two collections while there is work.
    package static let activeInterval: Int64 = 60_000_000_000
    /// Between two collections while there is none: things grow old.
    package static let idleInterval: Int64 = 3_600_000_000_000
    /// Regular collections take at most this part of a node's time, however much it keeps.
    package static let costDivisor: Int64 = 20

    private var total: Int64?
    private var free: Int64 = 0
    /// The bytes of the node's layers when they were last reported.
    private var layerBytes: Int64?
    /// The growth of the layers since the last account began, and the part of it before the current account.
    private var growth: (sinceScan: Int64, beforeCurrent: Int64) = (0, 0)
    private var collected: Int64?
    /// What the last collection took.
    private var cost: Int64 = 0
    /// How long after the last collection no other one is tried for room.
    private var backoff: Int64 = 0
    private var hasActivity = true

    package init() {}

    /// Records how many bytes the node's layers have now.
    package mutating func record(layerBytes bytes: Int64) {
        growth.sinceScan += max(0, bytes - (layerBytes ?? bytes))
        layerBytes = bytes
    }

    /// Records that an account begins: it includes the layers that were reported so far, and may miss later ones.
    package mutating func beginScan() { growth.beforeCurrent = growth.sinceScan }

    /// Takes over an account of the disk: the bytes of all that the node keeps, and what was free then.
    package mutating func record(total: Int64, free: Int64) {
        self.total = total
        self.free = free
        growth = (growth.sinceScan - growth.beforeCurrent, 0)
    }

    /// Notes a collection from `began` to `now`, and whether it made the room that was asked for.
    package mutating func collected(since began: Int64, at now: Int64, hasSpace: Bool) {
        collected = now
        cost = max(0, now - began)
        backoff = hasSpace ? 0 : min(max(2 * backoff, Self.backoffMin), Self.backoffMax)
        hasActivity = false
    }

    /// Notes that work begins: the next regular collection comes soon.
    package mutating func recordActivity() {
        hasActivity = true
        backoff = min(backoff, Self.backoffMin)
    }

    /// Bytes of all that the node keeps when the disk has `free` bytes; nil before the first account.
    package func total(whenFree free: Int64) -> Int64? { total.map { $0 + max(growth.sinceScan, self.free - free) } }

    /// Whether work that needs `room` bytes has to wait for a collection; `free` is what the disk has now.
    ///
    /// Before the first account only the disk counts: reading a whole store may take longer than the work.
    package func needsCollection(for space: Int64, free: Int64, below hardLimit: DiskHardLimit, now: Int64) -> Bool {
        if let collected, now - collected < backoff { return false }
        guard let total = total(whenFree: free) else { return free - space < hardLimit.freeBytesMin }
        return !hardLimit.admits(space, total: total, free: free)
    }

    /// Whether the policies are due.
    package func isDue(at now: Int64) -> Bool {
        guard let collected else { return true }
        return now - collected >= max(hasActivity ? Self.activeInterval : Self.idleInterval, cost * Self.costDivisor)
    }
}
