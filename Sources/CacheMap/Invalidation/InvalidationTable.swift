package import ClusterModel
internal import OCI

/// Declares all runs of a cache key before a generation obsolete, together with everything derived from them.
package struct Invalidation: Hashable, Sendable {
    /// The scoped key (`CacheKey.scoped`): the invalidation applies to readers in that scope and its descendants.
    package var key: CacheKey
    /// A hybrid logical clock in Unix nanoseconds (`InvalidationTable.nextGeneration`).
    package var generation: Int64
    /// The node that made the replacement after `--no-cache`; nil for a revocation, which has no replacement.
    package var holder: PeerID?
    /// The scope whose share of the table the entry uses.
    package var scope: CacheScope

    package init(key: CacheKey, generation: Int64, holder: PeerID?, scope: CacheScope = .root) {
        self.key = key
        self.generation = generation
        self.holder = holder
        self.scope = scope
    }
}

/// The newest invalidation of each cache key.
///
/// Every node has a replica; replicas converge whatever the order of merges.
package struct InvalidationTable: Sendable {
    /// The number of entries beyond which the oldest quarter is dropped; the table then takes about 8 MB.
    package static let capacityDefault = 65_536
    /// Anti-entropy compares one checksum per bucket, and sends the buckets that differ.
    package static let bucketCount = 256

    private let capacity: Int
    private var entries: [CacheKey: Invalidation] = [:]
    /// The XOR of the hashes of each bucket's entries.
    package private(set) var checksums = [UInt64](repeating: 0, count: bucketCount)
    /// Entries up to this generation were dropped, after the records that they invalidate were deleted.
    package private(set) var horizon: Int64
    private var newest: Int64
    /// The entries that are rules of `peerbuild cache revoke`, by key.
    ///
    /// They are never dropped, because cache mounts and remote caches are not swept.
    private var revocations: [CacheKey: Revocation] = [:]
    /// The generation of the newest revocation; 0 if there is none.
    package private(set) var revocationGeneration: Int64 = 0

    /// An empty table that ignores invalidations up to `horizon`.
    package init(horizon: Int64 = 0, capacity: Int = capacityDefault) {
        self.capacity = capacity
        self.horizon = horizon
        newest = horizon
    }

    /// Whether no key was ever invalidated.
    package var isEmpty: Bool { newest == 0 }

    /// The newest invalidation of a key.
    package subscript(key: CacheKey) -> Invalidation? { entries[key] }

    /// Returns the newest invalidation of a step's key by `scope` or one of its ancestors.
    package func newest(of key: CacheKey, in scope: CacheScope) -> Invalidation? {
        guard !entries.isEmpty else { return nil }
        return scope.readable.compactMap { entries[key.scoped($0)] }.max { $0.generation < $1.generation }
    }

    /// Whether none of the runs was revoked, or invalidated by `scope` or one of its ancestors.
    package func isValid(_ lineage: Lineage, in scope: CacheScope = .root) -> Bool {
        guard !revocations.values.contains(where: { $0.covers(lineage) }) else { return false }
        return entries.isEmpty
            || scope.readable.allSatisfy { scope in
                lineage.runs.allSatisfy { $0.generation >= entries[$0.key.scoped(scope)]?.generation ?? 0 }
            }
    }

    /// Returns the generation of the newest revocation that affects a scope; 0 if there is none.
    ///
    /// Cache mounts do not record their writers, so each such revocation replaces them.
    package func revocationGeneration(in scope: CacheScope) -> Int64 {
        revocations.values.filter { $0.affects(scope) }.map(\.generation).max() ?? 0
    }

    /// Whether a remote cache's result from that Unix time in nanoseconds may be a revoked one.
    ///
    /// Remote caches do not record who made a result.
    package func mayBeRevoked(remoteResultFrom time: Int64, in scope: CacheScope) -> Bool {
        revocations.values.contains { time < $0.end && $0.affects(scope) }
    }

    /// Returns a generation above all known ones, even if this node's clock is behind.
    ///
    /// `now` is in Unix nanoseconds. The random `jitter` separates nodes that start from the same generation.
    package func nextGeneration(now: Int64, jitter: UInt16) -> Int64 {
        max(now, min(newest, .max - 1 - Int64(jitter)) + 1 + Int64(jitter))
    }

    /// Adds invalidations, and returns those that are newer than the table's.
    package mutating func merge(_ invalidations: [Invalidation]) -> [Invalidation] {
        invalidations.filter { entry in
            let rule = Revocation(entry)
            guard entry.generation > horizon || rule != nil, entry.generation > entries[entry.key]?.generation ?? 0
            else { return false }
            if let rule {
                revocations[entry.key] = rule
                revocationGeneration = max(revocationGeneration, rule.generation)
            }
            if let old = entries.updateValue(entry, forKey: entry.key) { toggle(old) }
            toggle(entry)
            newest = max(newest, entry.generation)
            return true
        }
    }

    private mutating func toggle(_ entry: Invalidation) {
        let seed = entry.key.digest.bytes.suffix(8).reduce(0) { $0 << 8 | UInt64($1) }
        var hash = SplitMix64(seed: seed ^ UInt64(bitPattern: entry.generation))
        checksums[Self.bucket(of: entry.key)] ^= hash.next()
    }

    private static func bucket(of key: CacheKey) -> Int { Int(key.digest.bytes[0]) }

    /// The buckets in which another replica's `checksums` differ from this one's.
    package func buckets(differingFrom other: [UInt64]) -> [Int] {
        zip(checksums, other).enumerated().filter { $0.element.0 != $0.element.1 }.map(\.offset)
    }

    /// The entries of some buckets, in ascending order of keys.
    package func entries(in buckets: Set<Int>) -> [Invalidation] {
        entries.values.filter { buckets.contains(Self.bucket(of: $0.key)) }.sorted { $0.key < $1.key }
    }

    /// The oldest entries of the scopes that exceed their share, so that one scope cannot displace the others' entries.
    ///
    /// A top-level scope and its descendants share a quarter of the capacity, and each deeper scope half as much as its
    /// parent. All descendants together leave a scope a quarter of its share. An entry stays in excess whatever is merged
    /// later, so replicas that drop these entries still converge.
    package var excess: [Invalidation] {
        var counts: [CacheScope: (all: Int, descendants: Int)] = [:]
        let scoped = entries.values.filter { !$0.scope.isRoot }
        return scoped.sorted { ($0.generation, $0.key) > ($1.generation, $1.key) }.filter { entry in
            let scopes = entry.scope.readable.dropLast()
            for scope in scopes {
                let (share, count) = (capacity >> (scope.components.count + 1), counts[scope] ?? (0, 0))
                if count.all >= share || (scope != entry.scope && count.descendants >= share - share / 4) {
                    return true
                }
            }
            for scope in scopes {
                counts[scope, default: (0, 0)].all += 1
                if scope != entry.scope { counts[scope]?.descendants += 1 }
            }
            return false
        }
    }

    /// Drops the entries that were not replaced since, once the caller has deleted the records that they invalidate.
    package mutating func remove(_ dropped: [Invalidation]) {
        for entry in dropped where entries[entry.key] == entry {
            toggle(entry)
            entries[entry.key] = nil
        }
    }

    /// The horizon that brings the table back within its capacity; the current one while it fits.
    package var horizonForCapacity: Int64 {
        guard entries.count > capacity else { return horizon }
        return entries.values.map(\.generation).sorted()[entries.count - capacity * 3 / 4 - 1]
    }

    /// Whether this replica has the newest entry that a peer with that horizon dropped.
    ///
    /// If not, this node was unreachable for so long that it missed invalidations which no peer still has.
    package func reaches(_ horizon: Int64) -> Bool {
        horizon <= self.horizon || entries.values.contains { $0.generation == horizon }
    }

    /// Drops the entries up to a generation, once the caller has deleted the records that they invalidate.
    package mutating func compact(to horizon: Int64) {
        guard horizon > self.horizon else { return }
        remove(entries.values.filter { $0.generation <= horizon && revocations[$0.key] == nil })
        self.horizon = horizon
        newest = max(newest, horizon)
    }
}
