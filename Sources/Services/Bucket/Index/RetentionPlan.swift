internal import ClusterCache
internal import ClusterModel
internal import OCI

/// The items that a garbage collection of the bucket keeps: saved images, and the most recently used within the limits.
///
/// The index may not fit into memory. So the plan gets its items twice, in parts that are ordered by position: `add`
/// reads them, `decide` applies the limits, and `kept` selects them.
struct RetentionPlan: Sendable {
    struct Limits {
        var bytes: Int64
        /// The plan takes about 100 bytes of memory for each.
        var items = StateLimit.bucketItems.capacity
        /// A Unix time in seconds.
        var usedSince: Int64
        /// What was used since this time stays, even beyond the size.
        var keptSince = Int64.max
        /// The limits apply to this scope and its descendants.
        var scope = CacheScope.root
    }

    private struct Usage {
        var bytes: Int64 = 0
        var items: Int = 0

        func adding(_ other: Usage) -> Usage { Usage(bytes: bytes &+ other.bytes, items: items + other.items) }

        func fits(_ limits: Limits, dividedBy divisor: Int = 1) -> Bool {
            bytes <= limits.bytes / Int64(divisor) && items <= limits.items / divisor
        }
    }

    /// The oldest intact upload of a layer or blob.
    private struct Content {
        let version: UInt64
        let packs: [(id: UInt64, bytes: Int64)]
        /// Nil once an item needs it, or if it has waited too long for one.
        var waiting: Candidate?
        /// The indices of the accesses that need it.
        var readers: [Int32] = []
    }

    private struct Candidate {
        let id: UInt64
        let lastUsed: Int64
        let access: Int32
        let isImage: Bool
        /// A range of `references`.
        let contents: Range<Int32>
    }

    /// The seconds for which a layer waits for its first record, which another node may be uploading.
    private static let unreferencedSeconds: Int64 = 600
    /// Untrusted scopes together get the limits divided by this.
    private static let untrustedDivisor = 4

    /// The packs that any item names.
    private(set) var knownPacks: Set<UInt64> = []
    /// The packs of the kept items.
    private(set) var packs: Set<UInt64> = []
    /// The size of the packs, and their last use, by scope; a shared pack counts for its most recent user.
    private(set) var usage: [CacheScope: (bytes: Int64, lastUsed: Int64)] = [:]

    private let now: Int64
    private var accesses: [BucketItem.Access] = []
    private var accessIndices: [BucketItem.Access: Int32] = [:]
    private var contents: [Content] = []
    /// By position.
    private var contentIndices: [UInt64: Int32] = [:]
    private var candidates: [Candidate] = []
    /// Indices of `contents`.
    private var references: [Int32] = []
    private var keptIDs: Set<UInt64> = []

    /// `now` is a Unix time in seconds.
    init(at now: Int64) { self.now = now }

    var bytes: Int64 { usage.values.reduce(0) { $0 + $1.bytes } }

    /// Reads the next part of the index; `obsolete` is as in `BucketSource`.
    mutating func add(
        _ part: BucketView, isIntact: (Pack) -> Bool = { _ in true },
        obsolete: ([BucketItem]) -> [BucketItem] = { _ in [] }
    ) {
        for (key, items) in part.items where key.isContent {
            let uploads = items.map { (item: $0, packs: $0.packs) }
            knownPacks.formUnion(uploads.flatMap(\.packs).map(\.id))
            guard let (item, packs) = uploads.first(where: { $0.packs.allSatisfy(isIntact) }) else { continue }
            let index = Int32(contents.count)
            contentIndices[key.position] = index
            let waiting = item.created > now - Self.unreferencedSeconds ? candidate(item, needing: [index]) : nil
            contents.append(
                Content(version: item.version.firstWord, packs: packs.map { ($0.id, $0.bytes) }, waiting: waiting))
        }
        for (key, items) in part.items where !key.isContent && key.kind != .lostPack {
            let complete = items.compactMap { item in
                let indices = item.contents.compactMap { contentIndices[$0.position] }
                for index in indices { contents[Int(index)].waiting = nil }
                return indices.count == item.contents.count ? (item: item, indices: indices) : nil
            }
            let dropped = Set(obsolete(complete.map(\.item)).map(\.id))
            for (item, indices) in complete where !dropped.contains(item.id) {
                candidates.append(candidate(item, needing: indices))
            }
        }
    }

    private mutating func candidate(_ item: BucketItem, needing indices: [Int32]) -> Candidate {
        if accessIndices[item.access] == nil {
            accessIndices[item.access] = Int32(accesses.count)
            accesses.append(item.access)
        }
        references += indices
        return Candidate(
            id: id(of: item), lastUsed: item.lastUsed, access: accessIndices[item.access] ?? 0,
            isImage: item.key.kind == .image,
            contents: Int32(references.count - indices.count)..<Int32(references.count))
    }

    /// A hash of an item's ID; a collision keeps an item too long.
    private func id(of item: BucketItem) -> UInt64 {
        let access = item.access.scope.path.utf8.reduce(UInt64(item.access.level.rawValue)) { $0 &* 131 &+ UInt64($1) }
        return SplitMix64.mix(item.key.position ^ SplitMix64.mix(access)) ^ item.version.firstWord
    }

    /// Chooses the items, once all parts were added.
    mutating func decide(_ limits: Limits, isUntrusted: (CacheScope) -> Bool = { _ in false }) {
        func rank(_ item: Candidate) -> (Int64, Int, UInt64) {
            (item.isImage ? .min : -item.lastUsed, item.contents.count, item.id)
        }
        let areUntrusted = accesses.map { isUntrusted($0.scope) }
        var total = Usage()
        var untrusted = Usage()
        var ranked = exchange(&candidates, with: []) + contents.compactMap(\.waiting)
        ranked.sort { rank($0) < rank($1) }
        for item in ranked {
            let scope = accesses[Int(item.access)].scope
            let added = Set(item.contents.map { Int(references[Int($0)]) }).filter {
                !contents[$0].readers.contains(item.access)
            }
            let new = Dictionary(added.flatMap { contents[$0].packs }.filter { !packs.contains($0.id) }) { $1 }
            let size = Usage(bytes: new.values.reduce(0, +), items: 1 + added.count)
            if limits.scope.contains(scope) {
                let isUntrusted: Bool = areUntrusted[Int(item.access)]
                let fits: Bool =
                    total.adding(size).fits(limits)
                    && (!isUntrusted || untrusted.adding(size).fits(limits, dividedBy: Self.untrustedDivisor))
                guard item.isImage || item.lastUsed >= limits.keptSince || fits && item.lastUsed >= limits.usedSince
                else { continue }
                total = total.adding(size)
                if isUntrusted { untrusted = untrusted.adding(size) }
            }
            keptIDs.insert(item.id)
            for index in added { contents[index].readers.append(item.access) }
            packs.formUnion(new.keys)
            let known = usage[scope] ?? (0, 0)
            usage[scope] = (known.bytes + size.bytes, max(known.lastUsed, item.lastUsed))
        }
        references = []
    }

    /// Returns the items of a part that stay, with one copy of each layer or blob for each access that needs it.
    func kept(of part: BucketView) -> [BucketItem] {
        part.items.flatMap { key, items -> [BucketItem] in
            guard key.isContent else { return items.filter { keptIDs.contains(id(of: $0)) } }
            guard let content = contentIndices[key.position].map({ contents[Int($0)] }),
                var item = items.first(where: { $0.version.firstWord == content.version })
            else { return [] }
            return content.readers.map {
                item.access = accesses[Int($0)]
                return item
            }
        }
    }
}
