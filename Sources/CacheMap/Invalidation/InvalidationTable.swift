package import ClusterModel
internal import OCI

/// Declares all runs of a cache key before a generation obsolete, together with everything derived from them.
package struct Invalidation: Hashable, Sendable {
    /// In ascending order of precedence.
    package enum Reason: Hashable, Sendable, Comparable {
        /// That node has made another result, as after `--no-cache`; running builds keep the old one.
        case replaced(by: PeerID)
        /// There is no replacement, and running builds make the result again.
        case revoked
    }

    /// The scoped key (`CacheKey.scoped`): the invalidation applies to readers in that scope and its descendants.
    package var key: CacheKey
    /// A hybrid logical clock in Unix nanoseconds (`InvalidationTable.nextGeneration`).
    package var generation: Int64
    package var reason: Reason
    /// The scope whose share of the table the entry uses.
    package var scope: CacheScope
    /// Whether it stays out of the bucket and expires, because it removes no result that could outlast it.
    package var isClusterLocal: Bool

    package init(
        key: CacheKey, generation: Int64, reason: Reason, scope: CacheScope = .root, isClusterLocal: Bool = false
    ) {
        self.isClusterLocal = isClusterLocal
        self.key = key
        self.generation = generation
        self.reason = reason
        self.scope = scope
    }
}

extension Invalidation: ReplicatedEntry {
    package typealias Table = InvalidationTable

    /// Of two with one generation, a revocation wins.
    package func supersedes(_ other: Self) -> Bool {
        (generation, reason, scope, isClusterLocal ? 0 : 1)
            > (other.generation, other.reason, other.scope, other.isClusterLocal ? 0 : 1)
    }

    package var encoded: [UInt8] {
        var writer = ByteWriter()
        writer.append(contentsOf: key.digest.bytes)
        writer.append(UInt64(bitPattern: generation))
        writer.append(text: scope.path)
        if case .replaced(let node) = reason { writer.append(node.rawValue) }
        if isClusterLocal { writer.append(UInt8(1)) }
        return writer.bytes
    }

    package init(decoding bytes: [UInt8]) throws {
        var reader = ByteReader(bytes)
        let digest = try reader.readDigest()
        let generation = Int64(bitPattern: try reader.read(UInt64.self))
        guard let scope = CacheScope(try reader.readText("scope", limit: bytes.count)) else {
            throw CodecError.invalid(field: "scope")
        }
        let reason: Reason = reader.remaining > 1 ? .replaced(by: PeerID(rawValue: try reader.read())) : .revoked
        let isClusterLocal = reader.remaining == 1
        guard try !isClusterLocal || reader.read(UInt8.self) == 1 else { throw CodecError.trailingBytes }
        try reader.finish()
        self.init(
            key: CacheKey(digest), generation: generation, reason: reason, scope: scope, isClusterLocal: isClusterLocal)
    }
}

extension Invalidation {
    /// Returns the key of the record that stands in the bucket for a cluster-local entry of a step; it has the new run.
    package static func mark(of step: CacheKey) -> CacheKey { Lineage.marker("refresh", step.digest.hex) }

    /// Creates the entry by which a run in a scope replaces the run `own`; nil unless its generation is later.
    package init?(impliedBy run: Lineage.Run?, in scope: CacheScope, over own: Lineage.Run, at node: PeerID) {
        guard let run, run.generation > own.generation else { return nil }
        self.init(key: run.key.scoped(scope), generation: run.generation, reason: .replaced(by: node), scope: scope)
    }
}

/// Horizons: entries that stand for all of a scope's entries up to a generation, which can then be dropped.
extension Invalidation {
    private static let everyStep = Lineage.marker("every step")
    private static let localEntries = Lineage.marker("cluster-local invalidations")
    private static let everyStepOfDescendants = Lineage.marker("every step of descendants")

    /// Invalidates every step for readers in `scope` and its descendants, or in the descendants only.
    package static func horizon(_ generation: Int64, of scope: CacheScope, descendantsOnly: Bool = false) -> Self {
        let key = (descendantsOnly ? everyStepOfDescendants : everyStep).scoped(scope)
        return Invalidation(key: key, generation: generation, reason: .revoked, scope: scope)
    }

    /// Drops the cluster-local entries of `scope` and its descendants, and invalidates nothing.
    static func expiry(_ generation: Int64, of scope: CacheScope) -> Self {
        Invalidation(
            key: localEntries.scoped(scope), generation: generation, reason: .revoked, scope: scope,
            isClusterLocal: true)
    }

    fileprivate var isExpiry: Bool { isClusterLocal && reason == .revoked && key == Self.localEntries.scoped(scope) }
    fileprivate var isOwnHorizon: Bool { reason == .revoked && key == Self.everyStep.scoped(scope) }
    fileprivate var isHorizon: Bool {
        isOwnHorizon || reason == .revoked && key == Self.everyStepOfDescendants.scoped(scope)
    }
}

/// The newest invalidation of each cache key.
///
/// Every node has a replica; replicas converge whatever the order of merges. The table never forgets that a run is
/// obsolete: it drops an entry only for a horizon, which invalidates all runs of that age in the entry's scope. Only
/// cluster-local entries expire; see docs/dev/decisions/001-cache-invalidation.md.
package struct InvalidationTable: ReplicatedTable {
    /// The number of entries beyond which horizons replace the oldest; the table then takes about 32 MB.
    package static let capacityDefault = StateLimit.invalidations.capacity
    /// The nanoseconds after which a cluster-local entry expires: a week.
    package static let localLifetime: Int64 = 7 * 86_400 * 1_000_000_000
    /// Cluster-local entries have shares of their own, which are smaller by this factor.
    private static let localDivisor = 8
    /// A run that ended this many nanoseconds after a horizon began after it, despite long steps and clock skew: a day.
    package static let horizonMargin: Int64 = 86_400 * 1_000_000_000

    private let capacity: Int
    package private(set) var entries: [CacheKey: Invalidation] = [:]
    private var newest: Int64 = 0
    /// The entries that are horizons, by scope.
    private var horizonsByScope: [CacheScope: [CacheKey: Invalidation]] = [:]
    /// The generations of the entries that are expiries.
    private var expiries: [CacheScope: Int64] = [:]
    /// The expiries that arrived without the entry whose generation they have, so that others were missed too.
    private var missedExpiries: [CacheScope: Int64] = [:]
    /// The rules of `peerbuild cache revoke` that the queries apply too; they are replicated as a map of their own.
    package var revocations = EntryTable<ResultRevocation>()

    package init() { capacity = Self.capacityDefault }

    package init(capacity: Int) { self.capacity = capacity }

    /// The generation of the newest revocation; 0 if there is none.
    package var revocationGeneration: Int64 { revocations.entries.lazy.map(\.generation).max() ?? 0 }

    /// Whether nothing was ever invalidated or revoked.
    package var isEmpty: Bool { newest == 0 && revocations.entries.isEmpty }

    /// The newest invalidation of a key.
    package subscript(key: CacheKey) -> Invalidation? { entries[key] }

    /// Returns the newest invalidation of a step's key by `scope` or one of its ancestors, which may be a horizon.
    package func newest(of key: CacheKey, in scope: CacheScope) -> Invalidation? {
        guard !entries.isEmpty else { return nil }
        return (scope.readable.compactMap { entries[key.scoped($0)] } + horizons(in: scope))
            .max { $0.generation < $1.generation }
    }

    /// Whether the refresh of a step, whose new result has this lineage, needs an entry that is not cluster-local.
    ///
    /// It does not if a step before it was refreshed with such an entry, because every earlier result derives from an
    /// earlier run of that one.
    ///
    /// - Returns: nil if that depends on whether the step has an earlier result.
    package func needsLastingEntry(for key: CacheKey, _ lineage: Lineage, in scope: CacheScope) -> Bool? {
        func lasts(_ key: CacheKey) -> Bool { entries[key.scoped(scope)]?.isClusterLocal == false }
        // A cluster-local entry would replace the lasting one.
        guard !lasts(key) else { return true }
        let generation = lineage[key]?.generation
        return lineage.runs.contains { $0.generation == generation && lasts($0.key) } ? false : nil
    }

    /// Whether none of the runs was revoked, or invalidated by `scope` or one of its ancestors.
    package func isValid(_ lineage: Lineage, in scope: CacheScope = .root) -> Bool {
        guard !revocations.entries.contains(where: { $0.covers(lineage) }) else { return false }
        guard !entries.isEmpty else { return true }
        let (readable, horizon) = (scope.readable, horizons(in: scope).map(\.generation).max() ?? 0)
        return lineage.runs.allSatisfy { run in
            // File operations have no time, and another run would give the same.
            let isAfterHorizon =
                run.id == Lineage.Run.deterministic || run.generation >= horizon
                || run.id > horizon && run.id - horizon >= Self.horizonMargin
            return isAfterHorizon
                && readable.allSatisfy { run.generation >= entries[run.key.scoped($0)]?.generation ?? 0 }
        }
    }

    /// Returns the horizons that apply to readers in a scope.
    private func horizons(in reader: CacheScope) -> [Invalidation] {
        guard !horizonsByScope.isEmpty else { return [] }
        return reader.readable.flatMap { horizonsByScope[$0, default: [:]].values }
            .filter { $0.scope != reader || $0.isOwnHorizon }
    }

    /// Returns the generation of the newest revocation that affects a scope; 0 if there is none.
    ///
    /// Cache mounts do not record their writers, so each such revocation replaces them.
    package func revocationGeneration(in scope: CacheScope) -> Int64 {
        revocations.entries.filter { $0.affects(scope) }.map(\.generation).max() ?? 0
    }

    /// Whether a remote cache's result from that Unix time in nanoseconds may be a revoked one.
    ///
    /// Remote caches do not record who made a result.
    package func mayBeRevoked(remoteResultFrom time: Int64, in scope: CacheScope) -> Bool {
        revocations.entries.contains { time < $0.end && $0.affects(scope) }
    }

    /// Returns a generation above all known ones, even if this node's clock is behind.
    ///
    /// `now` is in Unix nanoseconds. The random `jitter` separates nodes that start from the same generation.
    package func nextGeneration(now: Int64, jitter: UInt16) -> Int64 {
        max(now, min(max(newest, revocationGeneration), .max - 1 - Int64(jitter)) + 1 + Int64(jitter))
    }

    /// Adds invalidations, and returns those that are newer than the table's.
    package mutating func merge(_ invalidations: [Invalidation]) -> [Invalidation] {
        let isExpiring = invalidations.contains { $0.isExpiry && $0.generation > expiries[$0.scope] ?? 0 }
        let known = Set(isExpiring ? entries.values.map(\.generation) : [])
        return invalidations.filter { entry in
            guard entries[entry.key].map(entry.supersedes) ?? (entry.generation > 0), !isSuperseded(entry) else {
                return false
            }
            if entry.isHorizon { horizonsByScope[entry.scope, default: [:]][entry.key] = entry }
            if entry.isExpiry {
                expiries[entry.scope] = entry.generation
                if !known.contains(entry.generation) { missedExpiries[entry.scope] = entry.generation }
            }
            entries[entry.key] = entry
            newest = max(newest, entry.generation)
            return true
        }
    }

    /// Returns horizons for the entries that expired before this replica got them, according to those just `added`.
    ///
    /// They apply only to the records that this node has: the refreshes could not search those while it was away.
    package func horizons(forMissedAmong added: [Invalidation]) -> [Invalidation] {
        added.filter { $0.isExpiry && missedExpiries[$0.scope] == $0.generation }
            .map { .horizon($0.generation, of: $0.scope) }
    }

    // MARK: Compaction

    /// All entries that are horizons.
    private var horizons: [Invalidation] { horizonsByScope.values.flatMap(\.values) }

    /// The horizons that bring the table back within its capacity; none while every scope fits in its share.
    ///
    /// A top-level scope and its descendants share a quarter of the capacity, and each deeper scope half as much as its
    /// parent. A scope leaves a quarter of its share to its descendants, and they never displace its entries. Beyond one
    /// horizon for 16 entries, the deepest ones become horizons of their parents' descendants.
    package var neededHorizons: [Invalidation] {
        var needed: [CacheKey: Invalidation] = [:]
        func need(_ horizon: Invalidation) {
            if horizon.generation > needed[horizon.key]?.generation ?? 0 { needed[horizon.key] = horizon }
        }
        for entry in excess(isClusterLocal: false) { need(.horizon(entry.generation, of: entry.scope)) }
        let all = (horizons + needed.values).filter { !isSuperseded($0) }
        if Set(all.map(\.key)).count > capacity / 16, let depth = all.map(\.scope.components.count).max() {
            for horizon in all where horizon.scope.components.count == depth {
                guard let parent = horizon.scope.parent else { continue }
                need(.horizon(horizon.generation, of: parent, descendantsOnly: true))
            }
        }
        return needed.values.sorted { $0.key < $1.key }
    }

    /// Returns the expiries for the cluster-local entries that exceed their share, or are too old at a Unix nanosecond.
    package func neededExpiries(at now: Int64) -> [Invalidation] {
        let old = steps(isClusterLocal: true).map(\.generation).filter { $0 < now - Self.localLifetime }.max()
        let excess = excess(isClusterLocal: true).map { ($0.scope, $0.generation) } + (old.map { [(.root, $0)] } ?? [])
        return Dictionary(excess, uniquingKeysWith: max).map { .expiry($1, of: $0) }.sorted { $0.key < $1.key }
    }

    /// Returns a horizon for all scopes, if it replaces enough entries to be worth the results in remote caches.
    package func horizon(through generation: Int64) -> Invalidation? {
        let old = entries.values.lazy.map(\.generation).filter { $0 <= generation }
        return old.count < capacity / 256 ? nil : old.max().map { .horizon($0, of: .root) }
    }

    /// The number of lasting entries, scaled so that it reaches the capacity when a team or its branch fills its share.
    package var usage: Int {
        var counts: [CacheScope: Int] = [:]
        for (scope, own) in Dictionary(
            entries.values.map { ($0.scope, $0.isClusterLocal ? 0 : 1) }, uniquingKeysWith: +)
        {
            for ancestor in scope.readable where ancestor.components.count <= 2 { counts[ancestor, default: 0] += own }
        }
        return counts.map { $1 * capacity / max(1, share(of: $0)) }.max() ?? 0
    }

    private func share(of scope: CacheScope) -> Int {
        scope.isRoot ? capacity : capacity >> (scope.components.count + 1)
    }

    private func steps(isClusterLocal: Bool) -> [Invalidation] {
        entries.values.filter {
            $0.isClusterLocal == isClusterLocal && horizonsByScope[$0.scope]?[$0.key] == nil && !$0.isExpiry
                && !isSuperseded($0)
        }
    }

    /// Returns the oldest entries of one kind, which do not fit into the shares of their scopes.
    private func excess(isClusterLocal: Bool) -> [Invalidation] {
        let divisor = isClusterLocal ? Self.localDivisor : 1
        var counts: [CacheScope: Int] = [:]
        return steps(isClusterLocal: isClusterLocal).sorted {
            ($1.scope.components.count, $0.generation, $0.key) > ($0.scope.components.count, $1.generation, $1.key)
        }.filter { entry in
            let scopes = entry.scope.readable
            guard counts[entry.scope, default: 0] < share(of: entry.scope) / divisor * 3 / 4,
                scopes.allSatisfy({ counts[$0, default: 0] < share(of: $0) / divisor })
            else { return true }
            for scope in scopes { counts[scope, default: 0] += 1 }
            return false
        }
    }

    /// The entries that a horizon stands for, or that have expired.
    package var superseded: [Invalidation] {
        horizonsByScope.isEmpty && expiries.isEmpty ? [] : entries.values.filter(isSuperseded)
    }

    private func isSuperseded(_ entry: Invalidation) -> Bool {
        let expiring = entry.isClusterLocal ? entry.scope.readable.dropFirst(entry.isExpiry ? 1 : 0) : []
        return expiring.contains { expiries[$0] ?? 0 >= entry.generation }
            || horizons(in: entry.scope).contains { $0.generation >= entry.generation && $0.key != entry.key }
    }

    /// Drops superseded entries, unless they were replaced since.
    package mutating func remove(_ dropped: [Invalidation]) {
        for entry in dropped where entries[entry.key] == entry {
            entries[entry.key] = nil
            if entry.isExpiry {
                expiries[entry.scope] = nil
                missedExpiries[entry.scope] = nil
            }
            horizonsByScope[entry.scope]?[entry.key] = nil
            if horizonsByScope[entry.scope]?.isEmpty == true { horizonsByScope[entry.scope] = nil }
        }
    }
}

extension Lineage {
    /// The generation of the latest horizon that leaves all of its runs valid.
    package var latestHorizon: Int64 {
        runs.filter { $0.id != Run.deterministic }.map {
            max($0.generation, max(0, $0.id) - InvalidationTable.horizonMargin)
        }
        .min() ?? .max
    }
}
