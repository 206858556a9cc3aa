package import ClusterModel

/// A binary heap of things to happen, by instant and, among equals, by the order in which they were planned.
package struct EventHeap<Happening> {
    private struct Item: Sendable {
        var at: MonotonicInstant
        var order: UInt64
        /// Its place in `happenings`: items move often, and happenings are large.
        var place: Int

        func isBefore(_ other: Item) -> Bool { at == other.at ? order < other.order : at < other.at }
    }

    private var items: [Item] = []
    private var happenings: [Happening?] = []
    private var free: [Int] = []
    private var planned: UInt64 = 0

    package init() {}

    var nextAt: MonotonicInstant? { items.first?.at }

    /// Adds something that happens at `instant`, after what was planned for the same instant before.
    package mutating func plan(_ happening: Happening, at instant: MonotonicInstant) {
        planned += 1
        let place = free.popLast() ?? happenings.count
        if place == happenings.count { happenings.append(happening) } else { happenings[place] = happening }
        items.append(Item(at: instant, order: planned, place: place))
        var child = items.count - 1
        while child > 0 {
            let parent = (child - 1) / 2
            guard items[child].isBefore(items[parent]) else { break }
            items.swapAt(child, parent)
            child = parent
        }
    }

    /// Removes the earliest happening; nil when nothing is planned.
    package mutating func next() -> (at: MonotonicInstant, happening: Happening)? {
        guard let first = items.first, let happening = happenings[first.place] else { return nil }
        happenings[first.place] = nil
        free.append(first.place)
        let last = items.removeLast()
        if !items.isEmpty {
            items[0] = last
            sink()
        }
        return (first.at, happening)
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

extension EventHeap: Sendable where Happening: Sendable {}
