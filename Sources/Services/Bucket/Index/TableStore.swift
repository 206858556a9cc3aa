internal import ClusterCache
internal import ClusterModel
internal import LayerTransfer
internal import Synchronization
internal import Tasks

/// Reads and writes the blocks of index tables, whose objects are named like those of a pack with the file's ID.
final class TableStore: Sendable {
    typealias Name = IndexFile.Name

    /// A block is missing or fails its verification, as after its table was replaced.
    struct Damage: Error {
        let table: Name
    }

    private struct Block: Hashable {
        let table: Name
        let number: Int
    }

    /// The size of the cached blocks before compression.
    private static let cachedBytesMax = 8 << 20

    private let objects: ObjectStore
    private let key: BucketKey
    /// Two generations, of which the older is dropped when the newer is full.
    private let cache = Mutex<(new: [Block: [BucketItem]], old: [Block: [BucketItem]], bytes: Int)>(([:], [:], 0))

    init(objects: ObjectStore, key: BucketKey) {
        self.objects = objects
        self.key = key
    }

    private func object(_ number: Int, of table: Name) -> String {
        PackStore.name(table.id, number, fingerprint: table.fingerprint)
    }

    /// Returns the items of some keys; a bad block of a `damaged` table counts as empty.
    ///
    /// - Throws: `Damage`, `BucketError`, `CancellationError`.
    func items(
        of keys: Set<BucketItem.Key>, in tables: [Name: IndexTable], damaged: Set<Name>
    ) async throws -> [BucketItem] {
        var blocks: Set<Block> = []
        for position in tables.isEmpty ? [] : keys.map(\.position) {
            for (name, table) in tables where table.mayContain(position, id: name.id) != false {
                blocks.insert(Block(table: name, number: table.block(of: position)))
            }
        }
        return try await blocks.concurrentMap(limit: ObjectStore.readsMax) { [self] block in
            var items = cache.withLock { $0.new[block] ?? $0.old[block] }
            if items == nil, let table = tables[block.table] {
                items = try await read(block.number...block.number, of: block.table, table, damaged: damaged)
            }
            remember(items ?? [], as: block)
            return items?.filter { keys.contains($0.key) } ?? []
        }.flatMap(\.self)
    }

    private func remember(_ items: [BucketItem], as block: Block) {
        cache.withLock { cache in
            guard cache.new.updateValue(items, forKey: block) == nil else { return }
            cache.bytes += items.reduce(64) { $0 + $1.encodedBytes }
            if cache.bytes > Self.cachedBytesMax / 2 { cache = ([:], cache.new, 0) }
        }
    }

    /// Reads adjacent blocks of one object with one request.
    private func read(
        _ blocks: ClosedRange<Int>, of name: Name, _ table: IndexTable, damaged: Set<Name>
    ) async throws -> [BucketItem] {
        let range =
            table.range(ofBlock: blocks.lowerBound).lowerBound..<table.range(ofBlock: blocks.upperBound).upperBound
        // A lookup must not wait behind the downloads of layers.
        let bytes = try await objects.read(
            object(table.object(ofBlock: blocks.lowerBound), of: name), range, isQueued: false)
        return try await BlockingThread.runPooled { [key] in
            try blocks.flatMap { block -> [BucketItem] in
                let place = table.range(ofBlock: block)
                let sealed = bytes?.dropFirst(Int(place.lowerBound - range.lowerBound)).prefix(place.count) ?? []
                let items = try? IndexTable.open(sealed, asBlock: block, of: name, with: key)
                guard items != nil && sealed.count == place.count || damaged.contains(name) else {
                    throw Damage(table: name)
                }
                return items ?? []
            }
        }
    }

    /// Passes all items of some files to `body`, in one part for each object of their table; bad blocks count as empty.
    ///
    /// Only one part is in memory at a time.
    func scan(_ files: [Name: IndexFile], _ body: (BucketView, _ object: Int) async throws -> Void) async throws {
        let layout: IndexTable = IndexTable(for: files.values)
        let recent = Dictionary(grouping: files.values.flatMap(\.items)) {
            layout.object(ofBlock: layout.block(of: $0.key.position))
        }
        for object in 0..<layout.objectCount {
            try Task.checkCancellation()
            let positions = layout.positions(ofObject: object)
            var items = recent[object] ?? []
            for (name, table) in files.compactMapValues(\.table) {
                let (first, last) = (table.block(of: positions.lowerBound), table.block(of: positions.upperBound))
                for part in table.object(ofBlock: first)...table.object(ofBlock: last) {
                    let blocks = ClosedRange(table.blocks(ofObject: part)).clamped(to: first...last)
                    items += try await read(blocks, of: name, table, damaged: [name]).filter {
                        positions.contains($0.key.position)
                    }
                }
            }
            try await body(BlockingThread.runPooled { [items] in BucketView(items) }, object)
        }
    }

    /// Writes the objects of a new table with the items of some files that `select` returns, and returns its directory.
    func write(
        _ files: [Name: IndexFile], as name: Name, select: @escaping @Sendable (BucketView) -> [BucketItem]
    ) async throws -> IndexTable {
        var (table, positions) = (IndexTable(for: files.values), [UInt64]())
        try await scan(files) { [key, layout = table] view, number in
            let (items, blocks) = try await BlockingThread.run {
                let (items, coder) = (select(view), ZstdCoder())
                let grouped = Dictionary(grouping: items) { layout.block(of: $0.key.position) }
                let blocks = try layout.blocks(ofObject: number).map {
                    try IndexTable.seal(grouped[$0] ?? [], asBlock: $0, of: name, with: key, coder: coder)
                }
                return (items, blocks)
            }
            var keys: Set<BucketItem.Key> = []
            for item in items { table.totals.add(item, isNewKey: keys.insert(item.key).inserted) }
            positions += keys.map(\.position)
            for block in blocks { table.appendBlock(bytes: block.count) }
            if !items.isEmpty { try await objects.write(object(number, of: name), blocks.flatMap(\.self)) }
        }
        table.setKeys(positions, id: name.id)
        return table
    }

    /// Deletes the objects of tables whose files are gone.
    func delete(_ tables: [Name: IndexTable]) async throws {
        try await objects.delete(tables.flatMap { name, table in (0..<table.objectCount).map { object($0, of: name) } })
    }
}

extension IndexTable {
    /// Creates a table without blocks, for the items of some files.
    init(for files: some Sequence<IndexFile>) { self.init(forItemBytes: files.reduce(0) { $0 + $1.itemBytes }) }
}
