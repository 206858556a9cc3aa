internal import ClusterCache
internal import ClusterModel
internal import OCI

/// The items that a garbage collection of the bucket keeps: saved images, and the most recently used within the limits.
struct RetentionPlan {
    struct Limits {
        var bytes: Int64
        /// Every node has the index in memory.
        var footprint = 128 << 20
        /// A Unix time in seconds.
        var usedSince: Int64
        /// What was used since this time stays, even beyond the size.
        var keptSince = Int64.max
        /// The limits apply to this scope and its descendants.
        var scope = CacheScope.root
    }

    /// The seconds for which a layer waits for its first record, which another node may be uploading.
    private static let unreferencedSeconds: Int64 = 600
    /// Untrusted scopes together get the limits divided by this.
    private static let untrustedDivisor = 4

    private(set) var kept: [BucketItem] = []
    private(set) var packs: Set<UInt64> = []
    /// The size of the packs by scope; a shared one counts for its most recent user.
    private(set) var bytes: [CacheScope: Int64] = [:]

    /// `obsolete` is as in `BucketSource`.
    init(
        _ index: BucketIndex, _ limits: Limits, at now: Int64, isUntrusted: (CacheScope) -> Bool = { _ in false },
        obsolete: ([BucketItem]) -> [BucketItem] = { _ in [] }
    ) {
        let referenced = Set(index.items.values.joined().flatMap(\.contents))
        var candidates: [BucketItem] = []
        for (key, items) in index.items where key.kind != .lostPack {
            guard items.first?.isContent == false else {
                guard !referenced.contains(key), let item = index.content(key),
                    item.created > now - Self.unreferencedSeconds
                else { continue }
                candidates.append(item)
                continue
            }
            let complete = items.filter { $0.contents.allSatisfy { index.content($0) != nil } }
            let dropped = Set(obsolete(complete).map(\.id))
            candidates += complete.filter { !dropped.contains($0.id) }
        }
        func rank(_ item: BucketItem) -> (Int64, Int, Digest, Digest) {
            (item.key.kind == .image ? .min : -item.lastUsed, item.contents.count, item.key.name, item.version)
        }
        var ids: Set<BucketItem.ID> = []
        var (total, untrusted) = (SIMD2<Int>.zero, SIMD2<Int>.zero)
        let most = SIMD2(Int(limits.bytes), limits.footprint)
        for item in candidates.sorted(by: { rank($0) < rank($1) }) {
            var added = [item]
            for key in item.contents {
                guard var content = index.content(key) else { continue }
                content.access = item.access
                if !ids.contains(content.id) { added.append(content) }
            }
            let new = Set(added.flatMap(\.packs).filter { !packs.contains($0.id) })
            let size = SIMD2(new.reduce(0) { $0 + Int($1.bytes) }, added.reduce(0) { $0 + $1.footprint })
            if limits.scope.contains(item.access.scope) {
                let share = isUntrusted(item.access.scope) ? size : .zero
                let fits =
                    all(total &+ size .<= most)
                    && (share == .zero || all(untrusted &+ share .<= most / Self.untrustedDivisor))
                guard
                    item.key.kind == .image || item.lastUsed >= limits.keptSince
                        || fits && item.lastUsed >= limits.usedSince
                else { continue }
                (total, untrusted) = (total &+ size, untrusted &+ share)
            }
            kept += added
            ids.formUnion(added.map(\.id))
            packs.formUnion(new.map(\.id))
            bytes[item.access.scope, default: 0] += Int64(size.x)
        }
    }
}
