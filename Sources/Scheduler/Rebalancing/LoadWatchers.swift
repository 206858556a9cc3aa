/// Decides when a busy node notifies the peers that wait for it to have a free slot.
///
/// Each notified peer queries the node in its next round. Notifying all of them would cause a thundering herd, so their
/// number grows with the time for which the slot stays free.
package struct LoadWatchers<Watcher: Sendable>: Sendable {
    /// The interval between two checks, a quarter of that between two rounds of rebalancing.
    package static var interval: Duration { RebalancePolicy.interval / 4 }
    /// The time after which a peer queries again, even if nothing has changed.
    package static var durationMax: Duration { .seconds(30) }
    /// The time for which the queue must stay empty until peers learn that; it only affects their fan-out.
    package static var emptyQueueDelay: Duration { .seconds(3) }

    /// Oldest first.
    private var entries: [(watcher: Watcher, since: Duration, wasRebalancing: Bool)] = []
    private var checksWithFreeSlot = 0
    private var lastRebalancing = Duration.zero

    package init() {}

    package var isEmpty: Bool { entries.isEmpty }

    /// Adds a peer that was just told that the node is busy, and whether it is rebalancing.
    package mutating func add(_ watcher: Watcher, wasRebalancing: Bool, at now: Duration) {
        entries.append((watcher, now, wasRebalancing))
        checksWithFreeSlot = 0
        if wasRebalancing { lastRebalancing = now }
    }

    /// Removes and returns the peers to notify; call it once per `interval`.
    package mutating func check(freeSlots: Int, isRebalancing: Bool, at now: Duration) -> [Watcher] {
        checksWithFreeSlot = freeSlots > 0 ? checksWithFreeSlot + 1 : 0
        if isRebalancing { lastRebalancing = now }
        let count = freeSlots * ((checksWithFreeSlot + 1) / 2)
        let hasStoppedRebalancing = now - lastRebalancing >= Self.emptyQueueDelay
        var notified: [Watcher] = []
        for (index, entry) in exchange(&entries, with: []).enumerated() {
            if index < count || now - entry.since >= Self.durationMax || entry.wasRebalancing && hasStoppedRebalancing {
                notified.append(entry.watcher)
            } else {
                entries.append(entry)
            }
        }
        return notified
    }
}
