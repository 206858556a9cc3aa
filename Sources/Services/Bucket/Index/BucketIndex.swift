internal import ClusterCache
internal import ClusterModel
internal import OCI

/// A node's view of the bucket: the union of the index files that it may use; it does no I/O.
///
/// Recent items are in the files themselves. The others are in tables, of which a node has only the directories.
///
/// Every file names the files of removals that its writer had read. If one of those is gone and no other replaces it,
/// nobody can tell what it removed. Only the files whose writers knew of that loss are then usable.
struct BucketIndex: Sendable {
    typealias Name = IndexFile.Name

    /// The most replaced files that a file of removals lists; no writer is that far behind.
    private static let replacedMax = 16_384

    /// Includes `vanished`.
    private(set) var files: [Name: IndexFile] = [:]
    /// The listed files that fail their verification.
    private(set) var damaged: Set<Name> = []
    /// The files of removals that are gone from the bucket, but which this node has read and can restore.
    private(set) var vanished: Set<Name> = []
    /// See `IndexFile.lost`.
    private(set) var lost: [UInt64: Int64] = [:]
    /// The tables in which a reader has found a bad block.
    var damagedTables: Set<Name> = []
    /// The items that are not in tables.
    private(set) var recent = BucketView()
    private(set) var tables: [Name: IndexTable] = [:]
    /// The packs that recent items name.
    private(set) var packs: Set<UInt64> = []
    private(set) var lostPacks: Set<UInt64> = []
    /// An item that was used since it entered a table counts twice, but its packs do not.
    private(set) var totals = IndexTable.Totals()

    /// The usable files that have items or a table.
    var itemFiles: [Name: IndexFile] { files.filter { $0.key.kind != .removals && isUsable($0.value) } }

    /// Returns the size of the packs that some files add to the bucket.
    func packBytes(of names: [Name]) -> Int64 {
        // A use repeats the item of a layer, with the time of its upload.
        let counted = tables.keys.compactMap { files[$0]?.created }.max() ?? .min
        let items = names.compactMap { files[$0] }.filter(isUsable).flatMap(\.items).filter { $0.created >= counted }
        // All but the first pack of a layer are those of its base.
        let new = Set(items.flatMap { tables.isEmpty ? $0.packs[...] : $0.packs.prefix(1) })
        return new.reduce(0) { $0 + $1.bytes } + names.reduce(0) { $0 + (tables[$1]?.totals.packBytes ?? 0) }
    }

    func names(_ kind: Name.Kind) -> [Name] { files.keys.filter { $0.kind == kind }.sorted { $0.id < $1.id } }

    func isUsable(_ file: IndexFile) -> Bool { lost.keys.allSatisfy { file.lost[$0] != nil } }

    /// Applies a listing; `read` has the files that are new in it, unless they are damaged.
    mutating func update(listed: Set<Name>, read: [Name: IndexFile], at now: Int64) {
        let (former, formerLost) = (files, Set(lost.keys))
        files = files.filter { listed.contains($0.key) }.merging(read) { $1 }
        damaged = listed.subtracting(files.keys)
        var present = Set(files.values.flatMap(\.replaces))
        vanished = Set(former.keys.filter { $0.kind == .removals && files[$0] == nil && !present.contains($0.id) })
        for name in vanished { files[name] = former[name] }
        // Another node has found it damaged since this one read it.
        vanished.formUnion(
            names(.removals).filter { name in
                !present.contains(name.id) && files.values.contains { $0.lost[name.id] != nil }
            })
        for name in names(.removals) { present.formUnion([name.id] + (files[name]?.replaces ?? [])) }

        var required = lost
        for file in files.values { required.merge(file.lost, uniquingKeysWith: min) }
        for id in files.values.flatMap(\.requires) + damaged.filter({ $0.kind == .removals }).map(\.id)
        where required[id] == nil {
            required[id] = now
        }
        lost = required.filter { !present.contains($0.key) }

        let onlyGrows = Set(lost.keys) == formerLost && former.keys.allSatisfy { files[$0] != nil }
        guard !onlyGrows || !read.isEmpty else { return }
        if !onlyGrows {
            recent = BucketView()
            packs = []
            lostPacks = []
        }
        let added = (onlyGrows ? read : files).filter { $0.kind != .removals && isUsable($1) }.flatMap(\.value.items)
        recent.insert(contentsOf: added)
        for item in added { notePacks(of: item) }
        tables = itemFiles.compactMapValues(\.table)
        damagedTables.formIntersection(tables.keys)
        totals = tables.values.map(\.totals).reduce(IndexTable.Totals(), +)
        for items in recent.items.values {
            for (index, item) in items.enumerated() { totals.add(item, isNewKey: index == 0) }
        }
        totals.packBytes = packBytes(of: Array(itemFiles.keys))
    }

    /// Adds a file that this node has written.
    mutating func add(_ file: IndexFile, named name: Name) {
        update(
            listed: damaged.union(files.keys).subtracting(vanished).union([name]), read: [name: file], at: file.created)
    }

    private mutating func notePacks(of item: BucketItem) {
        for pack in item.packs { packs.insert(pack.id) }
        var reader = ByteReader(item.value)
        if item.key.kind == .lostPack, let id = try? reader.read(UInt64.self) { lostPacks.insert(id) }
    }

    /// Returns a file without items for a writer with this view; with `replacesRemovals`, one for all removals.
    func newFile(at now: Int64, replacesRemovals: Bool = false) -> IndexFile {
        let removals = names(.removals)
        guard replacesRemovals else { return IndexFile(created: now, requires: removals.map(\.id), lost: lost) }
        var seen: Set<UInt64> = []
        let ids = removals.map(\.id) + files.values.flatMap(\.requires) + removals.flatMap { files[$0]?.replaces ?? [] }
        let replaced = ids.filter { lost[$0] == nil && seen.insert($0).inserted }
        return IndexFile(created: now, replaces: Array(replaced.prefix(Self.replacedMax)), lost: lost)
    }

    /// Whether an item is no layer or blob, or one of which no pack is lost; `damaged` are further lost packs.
    func isIntact(_ item: BucketItem, except damaged: Set<UInt64>) -> Bool {
        lostPacks.isEmpty && damaged.isEmpty
            || !item.packs.contains { lostPacks.contains($0.id) || damaged.contains($0.id) }
    }
}

extension BucketItem {
    /// The packs of a layer or a blob.
    var packs: [Pack] { key.isContent ? (try? Pack.decode(value)) ?? [] : [] }

    /// Returns the item that keeps all nodes from using a pack.
    static func lost(pack: UInt64, at now: Int64) -> BucketItem {
        var writer = ByteWriter()
        writer.append(pack)
        return BucketItem(.init(.lostPack, Digest.of(writer.bytes)), access: .everybody, value: writer.bytes, at: now)
    }
}
