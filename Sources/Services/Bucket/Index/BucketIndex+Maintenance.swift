internal import ClusterModel

/// The decisions of when files are merged, and when garbage is collected.
extension BucketIndex {
    enum Maintenance: Equatable {
        case collection
        /// These files become one.
        case merge([Name])
    }

    /// More files of one kind are merged, so that a new node reads the index in a few round trips.
    static let filesMax = 24
    /// The seconds for which a loss of removals delays the collection, because another node may restore them.
    private static let restoreSeconds: Int64 = 600
    /// A collection rewrites all items, so the next one comes a second later for this many bytes of them.
    private static let collectedBytesPerSecond: Int64 = 2 << 10
    /// A table takes part in a merge if it is at most this many times as large as the smaller files together.
    private static let mergeFactor: Int64 = 4

    func exceeds(_ settings: BucketSettings) -> Bool {
        totals.packBytes > settings.bytesMax || totals.itemCount > StateLimit.bucketItems.capacity
    }

    /// Whether a collection is due at a Unix time in seconds.
    func needsCollection(_ settings: BucketSettings, at now: Int64) -> Bool {
        guard lost.values.allSatisfy({ $0 < now - Self.restoreSeconds }) else { return false }
        let bases = names(.base).compactMap { files[$0] }
        // Merges leave the table of the last collection alone, whose time tells when the next one is due.
        if bases.allSatisfy({ $0.table == nil }), totals.itemBytes > settings.recentBytesMax { return true }
        let last = bases.map(\.created).max() ?? files.values.map(\.created).min() ?? now
        let interval = max(
            settings.useResolution,
            min(totals.itemBytes / Self.collectedBytesPerSecond, settings.ageMax.components.seconds / 16))
        // Saved images alone may exceed the limit.
        return abs(now - last) > interval || !damaged.isEmpty || !damagedTables.isEmpty || bases.count > 1
            || exceeds(settings) && !names(.items).isEmpty
    }

    /// Returns what is due for the files of items; a node that cannot rewrite `bytesMax` of them leaves that to others.
    func maintenance(_ settings: BucketSettings, at now: Int64, bytesMax: Int64 = .max) -> Maintenance? {
        let recent = itemFiles.filter { $0.value.table == nil }
        let added = recent.keys.filter { $0.kind == .items }
        var bytes = recent.values.reduce(0) { $0 + $1.itemBytes }
        let isLarge = bytes > settings.recentBytesMax
        if totals.itemBytes <= bytesMax, needsCollection(settings, at: now) { return .collection }
        guard isLarge else { return added.count > Self.filesMax ? .merge(added) : nil }
        var merged = Array(recent.keys)
        for (name, table) in tables.sorted(by: { $0.value.totals.itemBytes < $1.value.totals.itemBytes })
        where name.kind == .items && table.totals.itemBytes <= min(Self.mergeFactor * bytes, bytesMax - bytes) {
            merged.append(name)
            bytes += table.totals.itemBytes
        }
        return .merge(merged)
    }
}
