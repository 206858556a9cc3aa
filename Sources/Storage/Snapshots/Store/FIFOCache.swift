internal import OCI
internal import Transfer

/// A cache by digest that evicts its oldest values when their total cost exceeds a limit.
struct FIFOCache<Value: Sendable>: Sendable {
    private let costMax: Int
    private var values: [Digest: (value: Value, cost: Int)] = [:]
    /// Oldest first.
    private var order: [Digest] = []
    private var totalCost = 0

    init(costMax: Int) { self.costMax = costMax }

    subscript(id: Digest) -> Value? { values[id]?.value }

    /// Returns the `count` newest values, newest first.
    func newest(_ count: Int) -> [Value] { order.suffix(count).reversed().compactMap { self[$0] } }

    /// Inserts a value; one that alone exceeds the limit stays until the next insertion.
    mutating func insert(_ value: Value, as id: Digest, cost: Int) {
        guard values.updateValue((value, cost), forKey: id) == nil else { return }
        order.append(id)
        totalCost += cost
        while totalCost > costMax, order.count > 1 {
            totalCost -= values.removeValue(forKey: order.removeFirst())?.cost ?? 0
        }
    }

    mutating func remove(_ id: Digest) {
        guard let known = values.removeValue(forKey: id) else { return }
        totalCost -= known.cost
        order.removeAll { $0 == id }
    }

    mutating func removeAll(where isStale: (Value) -> Bool) {
        let stale = values.compactMap { isStale($0.value.value) ? $0.key : nil }
        for id in stale { remove(id) }
    }
}

extension FIFOCache<LayerManifest> {
    /// Inserts a manifest at the cost of its number of entries; an entry takes about 300 bytes.
    mutating func insert(_ manifest: LayerManifest) { insert(manifest, as: manifest.id, cost: manifest.entries.count) }
}
