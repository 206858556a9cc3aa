internal import ClusterCache
internal import ClusterModel
internal import OCI

/// A node's view of the bucket: the union of the index files that it may use; it does no I/O.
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
    /// Each list is sorted oldest first.
    private(set) var items: [BucketItem.Key: [BucketItem]] = [:]
    /// The size of each pack that an item names.
    private(set) var packs: [UInt64: Int64] = [:]
    private(set) var lostPacks: Set<UInt64> = []
    /// The sum of `BucketItem.footprint`.
    private(set) var footprint = 0

    var bytes: Int64 { packs.values.reduce(0, +) }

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
        if !onlyGrows { (items, packs, lostPacks, footprint) = ([:], [:], [], 0) }
        for (name, file) in onlyGrows ? read : files where name.kind != .removals && isUsable(file) {
            for item in file.items { insert(item) }
        }
    }

    /// Adds a file that this node has written.
    mutating func add(_ file: IndexFile, named name: Name) {
        update(
            listed: damaged.union(files.keys).subtracting(vanished).union([name]), read: [name: file], at: file.created)
    }

    mutating func insert(_ item: BucketItem) {
        var list = items.removeValue(forKey: item.key) ?? []
        defer { items[item.key] = list.sorted { ($0.created, $0.version) < ($1.created, $1.version) } }
        if let known = list.firstIndex(where: { $0.id == item.id }) {
            list[known].created = min(list[known].created, item.created)
            return list[known].lastUsed = max(list[known].lastUsed, item.lastUsed)
        }
        list.append(item)
        footprint += item.footprint
        for pack in item.packs { packs[pack.id] = pack.bytes }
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

    /// Returns the oldest upload of a layer or blob of which no pack is lost.
    func content(_ key: BucketItem.Key, access: BucketItem.Access? = nil) -> BucketItem? {
        items[key]?.first {
            access ?? $0.access == $0.access && (lostPacks.isEmpty || lostPacks.isDisjoint(with: $0.packs.map(\.id)))
        }
    }

    /// Whether the index has an item and its contents, with a last use that is less than `slack` seconds earlier.
    func has(_ item: BucketItem, slack: Int64) -> Bool {
        items[item.key]?.contains { $0.id == item.id && $0.lastUsed > item.lastUsed - slack } == true
            && item.contents.allSatisfy { content($0, access: item.access) != nil }
    }
}

extension BucketItem {
    var isContent: Bool { key.kind == .layer || key.kind == .blob }

    /// The packs of a layer or a blob.
    var packs: [Pack] { isContent ? (try? Pack.decode(value)) ?? [] : [] }

    /// Returns the item that keeps all nodes from using a pack.
    static func lost(pack: UInt64, at now: Int64) -> BucketItem {
        var writer = ByteWriter()
        writer.append(pack)
        return BucketItem(.init(.lostPack, Digest.of(writer.bytes)), access: .everybody, value: writer.bytes, at: now)
    }
}
