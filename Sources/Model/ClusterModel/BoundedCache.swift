/// A dictionary that evicts the values that were set longest ago when their total cost exceeds its capacity.
///
/// Evictions do not depend on hashing, so cores can use it. All operations on one key take constant amortized time.
package struct BoundedCache<Key: Hashable, Value> {
    private let capacity: Int
    private var entries: [Key: (value: Value, cost: Int, number: Int)] = [:]
    /// The insertions, oldest first; one is outdated if its key's entry has another number.
    private var insertions: ArraySlice<(key: Key, number: Int)> = []
    private var insertionCount: Int = 0
    private var totalCost: Int = 0

    package init(capacity: Int) { self.capacity = capacity }

    package var count: Int { entries.count }

    /// Accesses a value, which is set at a cost of 1.
    package subscript(key: Key) -> Value? {
        get { entries[key]?.value }
        set { if let newValue { insert(newValue, for: key, cost: 1) } else { remove(key) } }
    }

    /// Sets a value; one that alone exceeds the capacity stays until the next insertion.
    package mutating func insert(_ value: Value, for key: Key, cost: Int) {
        remove(key)
        while totalCost + cost > capacity, let oldest = insertions.popFirst() {
            if isCurrent(oldest) { remove(oldest.key) }
        }
        if insertions.endIndex > 2 * entries.count { insertions = ArraySlice(insertions.filter(isCurrent)) }
        insertionCount += 1
        insertions.append((key, insertionCount))
        entries[key] = (value, cost, insertionCount)
        totalCost += cost
    }

    package mutating func removeAll(where isStale: (Value) -> Bool) {
        for key in entries.compactMap({ isStale($1.value) ? $0 : nil }) { remove(key) }
    }

    /// Returns the values that were set last, newest first.
    package func newest(_ count: Int) -> [Value] {
        Array(insertions.reversed().lazy.compactMap { isCurrent($0) ? self[$0.key] : nil }.prefix(count))
    }

    private func isCurrent(_ insertion: (key: Key, number: Int)) -> Bool {
        entries[insertion.key]?.number == insertion.number
    }

    private mutating func remove(_ key: Key) { totalCost -= entries.removeValue(forKey: key)?.cost ?? 0 }
}

extension BoundedCache: Sendable where Key: Sendable, Value: Sendable {}
