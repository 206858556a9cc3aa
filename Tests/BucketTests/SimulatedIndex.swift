internal import ClusterCache
internal import ClusterModel

@testable internal import Bucket

/// The index files of a simulated bucket, which the real `BucketIndex` merges, and the requests that they cost.
///
/// It counts the requests as `IndexStore` and `TableStore` make them.
struct SimulatedIndex {
    private typealias Name = IndexFile.Name

    private(set) var requests = 0
    private let settings: BucketSettings
    private var index = BucketIndex()
    private var tableItems: [Name: [BucketItem]] = [:]
    private var removalFiles = 1
    private var lastID: UInt64 = 0
    /// The blocks that the current build has read.
    private var blocks: Set<[UInt64]> = []
    private var uploads: [BucketItem] = []

    init(_ settings: BucketSettings) { self.settings = settings }

    /// The size of the files that a node keeps in memory, in bytes.
    var memoryBytes: Int { index.files.values.reduce(0) { $0 + $1.encoded { $1 }.count } }

    /// A runner reads all files, and a node of a pool only the new ones.
    mutating func beginBuild(isRunner: Bool) {
        requests += 1 + (isRunner ? index.files.count + removalFiles : 2)
        blocks = []
    }

    mutating func lookUp(_ keys: [BucketItem.Key]) {
        for position in keys.map(\.position) {
            for (name, table) in index.tables where table.mayContain(position, id: name.id) != false {
                if blocks.insert([name.id, UInt64(table.block(of: position))]).inserted { requests += 1 }
            }
        }
    }

    /// Adds an item to the build's file; a layer also takes a request for its pack.
    mutating func upload(_ item: BucketItem) {
        uploads.append(item)
        if item.key.isContent { requests += 1 }
    }

    /// Writes the build's saved image and items, merges files, and returns whether a garbage collection is due.
    mutating func endBuild(at now: Int64) -> Bool {
        // A merge of the files of removals deletes them all.
        requests += removalFiles > BucketIndex.filesMax ? 2 + exchange(&removalFiles, with: 0) : 1
        removalFiles += 1
        write(exchange(&uploads, with: []), as: .items, at: now)
        let due = index.maintenance(settings, at: now)
        if case .merge(let names) = due {
            let items = names.flatMap { (index.files[$0]?.items ?? []) + (tableItems[$0] ?? []) }
            write(items, as: .items, replacing: names, at: now)
        }
        return due == .collection
    }

    /// Replaces all items, after a listing of the packs and the deletion of those that are no longer needed.
    mutating func collect(_ items: [BucketItem], packs: (before: Int, after: Int), at now: Int64) {
        requests += packs.before / 1_000 + 1 + packs.before - packs.after
        write(items, as: .base, replacing: index.names(.base) + index.names(.items), at: now)
    }

    private mutating func write(_ items: [BucketItem], as kind: Name.Kind, replacing old: [Name] = [], at now: Int64) {
        lastID += 1
        let name = Name(fingerprint: "", id: SplitMix64.mix(lastID), kind: kind)
        var file = index.newFile(at: now)
        file.items = items
        if file.itemBytes > settings.recentBytesMax {
            var table = IndexTable(forItemBytes: file.itemBytes)
            for item in items { table.totals.add(item, isNewKey: true) }
            for _ in 0..<1 << table.bits { table.appendBlock(bytes: 4_096) }
            table.setKeys(Set(items.map(\.key)).map(\.position), id: name.id)
            (file.items, file.table, tableItems[name]) = ([], table, items)
        }
        // The objects of a replaced table are read, and then deleted.
        requests += 1 + (file.table?.objectCount ?? 0)
        for name in old {
            requests += 1 + 2 * (index.tables[name]?.objectCount ?? 0)
            tableItems[name] = nil
        }
        index.update(listed: Set(index.files.keys).subtracting(old).union([name]), read: [name: file], at: now)
    }
}
