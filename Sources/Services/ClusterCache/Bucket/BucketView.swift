internal import OCI

/// Some items of the cache bucket, by key; it does no I/O.
package struct BucketView: Sendable {
    /// Each list is sorted oldest first.
    package private(set) var items: [BucketItem.Key: [BucketItem]] = [:]

    package init(_ items: some Sequence<BucketItem> = []) { for item in items { insert(item) } }

    /// The items of a key, oldest first, also if their contents are missing.
    package subscript(key: BucketItem.Key) -> [BucketItem] { items[key] ?? [] }

    /// Adds an item; of two with one ID, the first creation and the last use count.
    package mutating func insert(_ item: BucketItem) {
        var list = items.removeValue(forKey: item.key) ?? []
        if let known = list.firstIndex(where: { $0.id == item.id }) {
            list[known].created = min(list[known].created, item.created)
            list[known].lastUsed = max(list[known].lastUsed, item.lastUsed)
        } else {
            list.append(item)
        }
        if list.count > 1 { list.sort { ($0.created, $0.version) < ($1.created, $1.version) } }
        items[item.key] = list
    }

    package func contains(_ key: BucketItem.Key) -> Bool { items[key] != nil }

    /// Whether it has all layers and blobs that an item needs.
    package func isComplete(_ item: BucketItem) -> Bool { item.contents.allSatisfy(contains) }

    /// Whether it has an item and its contents for the same readers, with a last use less than `slack` seconds earlier.
    package func has(_ item: BucketItem, slack: Int64) -> Bool {
        self[item.key].contains { $0.id == item.id && $0.lastUsed > item.lastUsed - slack }
            && item.contents.allSatisfy { self[$0].contains { $0.access == item.access } }
    }
}
