package import ClusterModel

/// A binary heap of scheduled events, ordered by time and then by insertion.
package struct EventHeap<ScheduledEvent> {
    private struct Item: Sendable {
        var at: MonotonicInstant
        var order: UInt64
        /// The index in `events`: items move often, and events are large.
        var place: Int

        func isBefore(_ other: Item) -> Bool { at == other.at ? order < other.order : at < other.at }
    }

    private var items: [Item] = []
    private var events: [ScheduledEvent?] = []
    private var free: [Int] = []
    private var planned: UInt64 = 0

    package init() {}

    var nextAt: MonotonicInstant? { items.first?.at }

    /// Schedules an event at `instant`, after those already scheduled for that instant.
    package mutating func plan(_ scheduled: ScheduledEvent, at instant: MonotonicInstant) {
        planned += 1
        let place = free.popLast() ?? events.count
        if place == events.count { events.append(scheduled) } else { events[place] = scheduled }
        items.append(Item(at: instant, order: planned, place: place))
        var child = items.count - 1
        while child > 0 {
            let parent = (child - 1) / 2
            guard items[child].isBefore(items[parent]) else { break }
            items.swapAt(child, parent)
            child = parent
        }
    }

    /// Removes and returns the earliest event; nil if there is none.
    package mutating func next() -> (at: MonotonicInstant, scheduled: ScheduledEvent)? {
        guard let first = items.first, let scheduled = events[first.place] else { return nil }
        events[first.place] = nil
        free.append(first.place)
        let last = items.removeLast()
        if !items.isEmpty {
            items[0] = last
            sink()
        }
        return (first.at, scheduled)
    }

    private mutating func sink() {
        items.withUnsafeMutableBufferPointer { items in
            let item = items[0]
            var (parent, child) = (0, 1)
            while child < items.count {
                if child + 1 < items.count, items[child + 1].isBefore(items[child]) { child += 1 }
                guard items[child].isBefore(item) else { break }
                items[parent] = items[child]
                (parent, child) = (child, 2 * child + 1)
            }
            items[parent] = item
        }
    }
}

extension EventHeap: Sendable where ScheduledEvent: Sendable {}
