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
    /// Smaller manifests are not compared with each other.
    private static let versionEntriesMin = 1_000
    private static let versionCandidatesMax = 128
    /// The earlier versions of a manifest that stay cached beside it.
    private static let earlierVersionsMax = 4

    /// Returns the manifests that probably have most paths of this one, such as earlier commits; newest first.
    func versions(of manifest: LayerManifest) -> [LayerManifest] {
        guard manifest.entries.count >= Self.versionEntriesMin else { return [] }
        let path = manifest.entries[manifest.entries.count / 2].path
        return order.suffix(Self.versionCandidatesMax).reversed().compactMap { self[$0] }
            .filter { $0.entry(at: path) != nil }
    }

    /// Inserts a manifest at the cost of its number of entries; an entry takes about 300 bytes.
    ///
    /// Its oldest versions are evicted unless they are in use, so that the commits of one repository neither fill the
    /// cache nor displace their base image. Returns their IDs.
    @discardableResult
    mutating func insert(_ manifest: LayerManifest, isInUse: (Digest) -> Bool = { _ in false }) -> [Digest] {
        guard self[manifest.id] == nil else { return [] }
        let outdated = versions(of: manifest).dropFirst(Self.earlierVersionsMax).map(\.id).filter { !isInUse($0) }
        for id in outdated { remove(id) }
        insert(manifest, as: manifest.id, cost: manifest.entries.count)
        return outdated
    }
}
