internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import OCI
internal import RemoteCache
internal import ReplicatedState
internal import Sodium
internal import Synchronization
internal import Tasks

/// Reads and writes the index files, and exchanges the replicated maps with them: the shell of `BucketIndex`.
final class IndexStore: Sendable {
    static let prefix = "index/"
    /// A listing is repeated if another node has merged some of its files meanwhile.
    private static let listingsMax = 4
    /// The maps that read-only keys need; all others are encrypted like secrets.
    private static let publicMaps: Set = ["invalidations", "result-revocations", "revoked-identities", "mount-resets"]
    /// The maps of one cluster, which are neither stored nor read.
    ///
    /// Other clusters and CI runners may share the bucket, and could otherwise change the settings or create a join token.
    private static let clusterMaps: Set = [
        DrainNotice.map, "mount-holders", "default-platform", "settings", "node-reports", "join-tokens",
        "removed-nodes", "settings-copy-read",
    ]

    private struct State {
        var index = BucketIndex()
        /// The start of the last listing whose files were all read.
        var readAt: ContinuousClock.Instant?
        /// The fingerprints of the entries in each file of removals.
        var stored: [IndexFile.Name: Set<UInt64>] = [:]
    }

    /// Fulfilled when the first listing has arrived or failed.
    let hasResponded = Promise<Void>()
    private let objects: ObjectStore
    private let tables: TableStore
    let key: BucketKey
    private let recentBytesMax: Int64
    private let maps: ReplicatedMaps
    private let state = Mutex(State())
    private let updating = KeyedLock<NoKey>()
    private let storingRemovals = KeyedLock<NoKey>()

    init(objects: ObjectStore, key: BucketKey, maps: ReplicatedMaps, recentBytesMax: Int64) {
        self.objects = objects
        self.key = key
        self.maps = maps
        self.recentBytesMax = recentBytesMax
        tables = TableStore(objects: objects, key: key)
    }

    var current: BucketIndex { state.withLock(\.index) }
    /// The time since which removals may be unknown; nil if the index was never read.
    var age: Duration? { state.withLock(\.readAt).map { .now - $0 } }

    /// Reads all files that were written before this call; their removals apply before their items are visible.
    func refresh() async throws {
        let requested = ContinuousClock.now
        defer { hasResponded.fulfil(()) }
        try await updating.withLock {
            if let readAt = state.withLock(\.readAt), readAt >= requested { return }
            let known = current
            var read: [IndexFile.Name: IndexFile?] = [:]
            for _ in 0..<Self.listingsMax {
                let (start, listed) = (ContinuousClock.now, try await list())
                hasResponded.fulfil(())
                let new = listed.filter { known.files[$0.key] == nil && read[$0.key] == nil }
                let files = try await new.concurrentMap(limit: ObjectStore.readsMax) {
                    try await self.read($0.key, bytes: $0.value)
                }
                for case let (name, file)? in files { read[name] = file }
                guard files.allSatisfy({ $0 != nil }) else { continue }
                let intact = read.compactMapValues(\.self).filter { listed[$0.key] != nil }
                try await apply(intact) { $0.update(listed: Set(listed.keys), read: intact, at: UnixTime.seconds) }
                return state.withLock { $0.readAt = start }
            }
            throw BucketError(
                .unreachable, "the cache bucket lists objects that it does not have",
                remedy: "use a server with consistent listings")
        }
    }

    /// Returns the sizes of the files of this key.
    private func list() async throws -> [IndexFile.Name: Int64] {
        let listed = try await objects.list(Self.prefix)
        if let newer = listed.first(where: { Int($0.name.prefix { $0 != "-" }) ?? 0 > IndexFile.tableFormat }) {
            throw BucketError(
                .newerFormat,
                "\(Self.prefix + newer.name) in the cache bucket has a newer format, so the bucket is not used",
                remedy: "upgrade this node, or give it another prefix")
        }
        let (files, fingerprint) = (
            listed.compactMap { object in IndexFile.Name(object.name).map { ($0, object.bytes) } }, key.fingerprint
        )
        let own = files.filter { $0.0.fingerprint == fingerprint }
        guard own.isEmpty, let other = files.first else { return Dictionary(own) { $1 } }
        throw BucketError(
            .wrongKey,
            "the cache bucket was written with the key \(other.0.fingerprint), and this node has \(fingerprint)",
            remedy: "name the right key with --cache-bucket-key-file, or use another prefix")
    }

    /// Returns nil if the object is gone, and no file if it is damaged.
    private func read(_ name: IndexFile.Name, bytes: Int64) async throws -> (IndexFile.Name, IndexFile?)? {
        guard bytes <= IndexFile.bytesMax else { return (name, nil) }
        guard let sealed = try await objects.read(Self.prefix + name.description, 0..<bytes) else { return nil }
        do {
            return (
                name,
                try await BlockingThread.runPooled { [key] in try IndexFile(opening: sealed, named: name, with: key) }
            )
        } catch is CodecError { return (name, nil) }
    }

    private func apply(
        _ files: [IndexFile.Name: IndexFile], _ change: @escaping @Sendable (inout BucketIndex) -> Void
    ) async throws {
        var stored = state.withLock(\.stored)
        for (name, file) in files where name.kind == .removals {
            for item in file.items {
                var reader = ByteReader(item.value)
                let map = try reader.readText("map", limit: 64)
                let entries = try reader.readList { try $0.readBlock("entry", limit: item.value.count) }
                if !Self.clusterMaps.contains(map) { await maps.receive(entries, of: map) }
                stored[name, default: []].formUnion(entries.map(MapFile.fingerprint))
            }
        }
        let index = try await BlockingThread.runPooled {
            var index = self.current
            change(&index)
            return index
        }
        state.withLock {
            $0.index = index
            $0.stored = stored.filter { index.files[$0.key] != nil }
        }
    }

    /// Writes items that were chosen with the view `index`, and then deletes the files that they replace.
    func write(
        _ items: [BucketItem], as kind: IndexFile.Name.Kind = .items, from index: BucketIndex,
        replacing old: [IndexFile.Name] = []
    ) async throws {
        var file = index.newFile(at: UnixTime.seconds, replacesRemovals: kind == .removals && !old.isEmpty)
        file.items = items
        try await write(file, as: newName(kind), replacing: old)
    }

    private func newName(_ kind: IndexFile.Name.Kind) -> IndexFile.Name {
        IndexFile.Name(fingerprint: key.fingerprint, id: RandomBytes.seed(), kind: kind)
    }

    private func write(_ file: IndexFile, as name: IndexFile.Name, replacing old: [IndexFile.Name]) async throws {
        let sealed = try await BlockingThread.run { [file, key] in try file.sealed(as: name, with: key) }
        try await objects.write(Self.prefix + name.description, sealed)
        try await updating.withLock { try await apply([name: file]) { [file] in $0.add(file, named: name) } }
        guard !old.isEmpty else { return }
        try await objects.delete(old.map { Self.prefix + $0.description })
        try await refresh()
    }

    // MARK: Tables

    /// Returns the items of some keys; a layer or blob with a pack that is lost or `damaged` is left out.
    ///
    /// Without `readsTables`, it returns only the recent ones.
    func items(of keys: Set<BucketItem.Key>, damaged: Set<UInt64>, readsTables: Bool) async throws -> [BucketItem] {
        for _ in 0..<Self.listingsMax {
            let index = current
            do {
                let stored = try await tables.items(
                    of: keys, in: readsTables ? index.tables : [:], damaged: index.damagedTables)
                return (stored + keys.flatMap { index.recent[$0] }).filter { index.isIntact($0, except: damaged) }
            } catch let damage as TableStore.Damage {
                // Usually another node has replaced the table.
                try await refresh()
                try await updating.withLock {
                    state.withLock {
                        if $0.index.tables[damage.table] != nil { $0.index.damagedTables.insert(damage.table) }
                    }
                }
            }
        }
        return []
    }

    /// Passes all items to `body`, in parts that are ordered by position.
    func scan(_ index: BucketIndex, _ body: (BucketView) async throws -> Void) async throws {
        try await tables.scan(index.itemFiles) { part, _ in try await body(part) }
    }

    /// Replaces files of the view `index`, from a Unix time, with one that has the items that `select` returns.
    ///
    /// `select` gets them as `scan` does. `packBytes` is as in `IndexTable.Totals`.
    func rewrite(
        _ old: [IndexFile.Name], of index: BucketIndex, as kind: IndexFile.Name.Kind, at time: Int64, packBytes: Int64,
        select: @escaping @Sendable (BucketView) -> [BucketItem]
    ) async throws {
        let files = index.itemFiles.filter { old.contains($0.key) }
        var (file, name) = (index.newFile(at: time), newName(kind))
        if files.values.reduce(0, { $0 + $1.itemBytes }) > recentBytesMax {
            name.format = IndexFile.tableFormat
            file.table = try await tables.write(files, as: name) { select($0).filter { $0.key.kind != .lostPack } }
            file.table?.totals.packBytes = packBytes
            // Every lookup needs these.
            file.items = select(BucketView(files.values.flatMap(\.items).filter { $0.key.kind == .lostPack }))
        } else {
            try await tables.scan(files) { part, _ in file.items += select(part) }
        }
        // A table that another node has replaced meanwhile has looked empty.
        if files.values.contains(where: { $0.table != nil }) {
            try await refresh()
            guard files.keys.allSatisfy({ current.files[$0] != nil }) else {
                throw BucketError(
                    .unreachable, "another node has changed the index of the cache bucket meanwhile",
                    remedy: "try again")
            }
        }
        try await write(file, as: name, replacing: old)
        try await tables.delete(index.files.filter { old.contains($0.key) }.compactMapValues(\.table))
    }

    // MARK: Removals

    /// Whether the replicated maps have entries that the bucket lacks, or that no other file vouches for.
    var hasUnstoredRemovals: Bool { !current.vanished.isEmpty || !entries(onlyNew: true).isEmpty || hasUnnamedRemovals }

    /// Whether the loss of a file of removals would go unnoticed, because no file of items names it.
    private var hasUnnamedRemovals: Bool {
        let index = current
        let named = Set(index.files.filter { $0.key.kind != .removals }.values.flatMap(\.requires))
        return index.names(.removals).contains { !named.contains($0.id) }
    }

    /// Writes the entries that the bucket lacks or, to merge or restore its files, all entries.
    func storeRemovals(merges: Bool = false) async throws {
        try await storingRemovals.withLock {
            // The view comes first: the maps then have at least the entries of its files.
            let index = current
            let old = merges || !index.vanished.isEmpty ? index.names(.removals) : []
            let items = entries(onlyNew: old.isEmpty)
            if !items.isEmpty || !old.isEmpty { try await write(items, as: .removals, from: index, replacing: old) }
            if hasUnnamedRemovals { try await write([], from: current) }
        }
    }

    private func entries(onlyNew: Bool) -> [BucketItem] {
        let stored = onlyNew ? state.withLock(\.stored).values.sorted { $0.count > $1.count } : []
        return maps.contents.filter { !Self.clusterMaps.contains($0.key) }.compactMap { map, contents in
            var new = contents.fingerprints(in: Array(0...255)).filter { entry in
                !stored.contains { $0.contains(entry) }
            }.compactMap(contents.entry)
            if map == "invalidations" { new.removeAll { (try? Invalidation(decoding: $0))?.isClusterLocal == true } }
            guard !new.isEmpty else { return nil }
            var writer = ByteWriter()
            writer.append(text: map)
            writer.append(list: new) { $0.appendBlock($1) }
            return BucketItem(
                .init(.mapEntries, Digest.of(map.utf8)),
                access: Self.publicMaps.contains(map) ? .everybody : .writers,
                value: writer.bytes, at: UnixTime.seconds)
        }
    }
}

/// Tells the other nodes to read the index, because a node whose results they have used is about to leave.
struct DrainNotice: ReplicatedEntry {
    static let map = "bucket-drains"

    var key: Bool { true }
    let number: UInt64

    func supersedes(_ other: Self) -> Bool { number > other.number }

    var encoded: [UInt8] { withUnsafeBytes(of: number.bigEndian, Array.init) }
}

extension DrainNotice {
    init(decoding bytes: [UInt8]) throws {
        var reader = ByteReader(bytes)
        number = UInt64(try reader.readNumber(limit: .max))
        try reader.finish()
    }
}
