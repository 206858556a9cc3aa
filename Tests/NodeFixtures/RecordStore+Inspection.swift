import CacheMap
import CacheRecords
import ClusterModel
import OCI

extension RecordStore {
    struct Totals: Hashable {
        var records: Int
        /// The size of all layers of the records, with each layer counted once.
        var bytes: Int64
    }

    /// All keys and aliases, in ascending order.
    func allKeys() throws -> [CacheKey] { try Set(mapEntries().map(\.key)).sorted() }

    /// The `count` least recently used records.
    func leastRecentlyUsed(_ count: Int) throws -> [CacheRecord] {
        try flush()
        let entries = try entries(worth: 0).sorted { ($0.lastUsed, $0.key) < ($1.lastUsed, $1.key) }
        return try entries.prefix(count).compactMap { try record(for: $0.key) }
    }

    func totals() throws -> Totals {
        let records = try leastRecentlyUsed(.max)
        let layers = records.flatMap(\.outputs).compactMap(\.self).flatMap(\.layers)
        let sizes = Dictionary(layers.map { ($0.id, $0.bytes) }, uniquingKeysWith: max)
        return Totals(records: records.count, bytes: sizes.values.reduce(0, +))
    }
}
