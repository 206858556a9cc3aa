package import Authorization
internal import ClusterModel
package import GoFormats
package import Interfaces

/// The cache entries that garbage collection evicts, in eviction order.
///
/// The least recently used entries are evicted first, and entries that other nodes also hold age faster. Children are
/// evicted before their parents, so a record never outlives a layer that it needs. Entries in use are kept, with all
/// their ancestors. Each policy applies to what the earlier ones have left. The limits of a node or a scope evict from
/// the teams that exceed their `CacheShares` first.
package struct GCPlan: Sendable {
    private enum Order {
        case leastRecentlyUsed
        case fair
        /// Like `fair`, but the free space is reached even at the cost of teams that are within their share.
        case fairUntilFree
    }

    /// The owners that a fair eviction takes from, in this order.
    private enum Round: CaseIterable {
        case overShare, untrusted, all
    }

    /// The entries to evict, children before their parents.
    package private(set) var removals: [CacheUsage] = []
    /// The total size of the remaining entries.
    package private(set) var total: Int64
    /// The free disk space after the evictions.
    package private(set) var free: Int64

    /// An entry that another node also holds counts as idle for this many times as long.
    ///
    /// Missing it costs a transfer instead of a step. It is still not evicted first, because entries that every node
    /// holds are those that every build needs.
    private static let replicatedAgeFactor: Int64 = 4
    /// The same for an entry that the cache bucket has, which no loss of nodes can take.
    private static let bucketAgeFactor: Int64 = 64
    /// The cap on idle times: 36 years in nanoseconds.
    private static let idleMax: Int64 = 1 << 60

    private let records: [CacheUsage]
    /// The same entries, but with the owners of saved images.
    private let owned: [CacheUsage]
    private let graph: UsageGraph
    /// The last-used time of each entry, adjusted for the eviction order.
    private let effectiveLastUsed: [Int64]
    private var isRemoved: [Bool]
    /// Nanoseconds since 1970.
    private let now: Int64

    /// Creates an empty plan; `now` is in nanoseconds since 1970.
    package init(_ report: DiskUsageReport, now: Int64) {
        records = report.withSavedImagesInRoot.records
        owned = report.records
        let graph = UsageGraph(report.records)
        self.graph = graph
        effectiveLastUsed = graph.propagatedToParents(
            report.records.indices.map { index in
                let idle = min(max(0, now - graph.lastUsed[index]), Self.idleMax)
                let record = report.records[index]
                let factor =
                    record.isInBucket ? Self.bucketAgeFactor : record.isElsewhere ? Self.replicatedAgeFactor : 1
                return now - factor * min(idle, Self.replicatedAgeFactor * Self.idleMax / factor)
            })
        isRemoved = Array(repeating: false, count: report.records.count)
        total = report.records.reduce(0) { $0 + $1.size }
        free = report.freeBytes
        self.now = now
    }

    /// The indices of the report's entries, least recently used first; those that are in use come last.
    package var evictionOrder: [Int] {
        let (kept, order) = (
            graph.withAncestors(of: records.indices.filter { records[$0].isInUse }),
            records.indices.sorted(by: isEvictedBefore)
        )
        return order.filter { !kept.contains($0) } + order.filter(kept.contains)
    }

    /// Adds evictions until the policy is satisfied.
    ///
    /// - Throws: `FilterError` if one of its filters is invalid.
    package mutating func apply(_ policy: GCPolicy) throws(FilterError) { try apply(policy, .leastRecentlyUsed) }

    private mutating func apply(_ policy: GCPolicy, _ order: Order) throws(FilterError) {
        let filter = try UsageFilter(policy.filters)
        evict(policy, order) { filter.matches($0) }
    }

    /// Evicts any unused entries until this much is free, first from the teams that exceed their share.
    mutating func evict(untilFree target: Int64) {
        evict(GCPolicy(includesAll: true, freeBytesMin: target), .fairUntilFree) { _ in true }
    }

    /// Evicts the scopes that have expired, and then what exceeds the `max-used-space` of a scope.
    ///
    /// The defaults for untrusted scopes are parts of `capacity`.
    package mutating func enforce(_ policies: ScopePolicies, capacity: Int64 = .max) {
        let expired = expiredScopes(policies)
        if !expired.isEmpty { evict(GCPolicy(includesAll: true)) { expired.contains($0.scope) } }
        var sizes = DiskUsageReport(records: records, freeBytes: free).bytesByScope
        var untrusted: [DiskOwner: Int64] = [:]
        for scope in sizes.keys where policies.isUntrusted(scope) {
            untrusted.merge(policies.limits(of: scope, \.bytesMax, within: capacity), uniquingKeysWith: max)
        }
        for (owner, limit) in untrusted.sorted(by: { $0.key.scope > $1.key.scope })
        where sizes[owner.scope] ?? total > limit {
            var policy = GCPolicy(includesAll: true, bytesMax: max(1, limit))
            policy.scope = owner.scope
            evict(policy, .fair, onlyUntrusted: true) { _ in true }
        }
        sizes[.root] = total
        // Descendants come first, because their evictions may already satisfy an ancestor.
        for (scope, size) in sizes.sorted(by: { $0.key > $1.key }) {
            guard let limit = policies.matching(scope).compactMap(\.bytesMax).min(), size > limit else { continue }
            var policy = GCPolicy(includesAll: true, bytesMax: limit)
            policy.scope = scope
            evict(policy, .fair) { _ in true }
        }
    }

    /// Returns the scopes that have been unused for too long, and whose descendants have all expired too.
    private func expiredScopes(_ policies: ScopePolicies) -> Set<CacheScope> {
        var lastUsed: [CacheScope: Int64] = [:]
        for record in records where !record.scope.isRoot {
            let time = record.isInUse ? now : record.lastUsed ?? record.created
            lastUsed[record.scope] = max(time, lastUsed[record.scope] ?? time)
        }
        var expired = Set(lastUsed.keys)
        for (scope, time) in lastUsed {
            var isKept = false
            for ancestor in scope.readable where lastUsed[ancestor] != nil {
                let limit = ScopeLimits(of: ancestor, in: policies).expiresAfter
                if limit.map({ Duration.nanoseconds(now - time) < $0 }) ?? true { isKept = true }
                if isKept { expired.remove(ancestor) }
            }
        }
        return expired
    }

    /// Evicts what a policy selects among the entries of its scope, or among those that only untrusted scopes need.
    private mutating func evict(
        _ policy: GCPolicy, _ order: Order = .leastRecentlyUsed, onlyUntrusted: Bool = false,
        where matches: (CacheUsage) -> Bool
    ) {
        func counts(_ record: CacheUsage) -> Bool {
            policy.scope.contains(record.scope) && (record.isUntrusted || !onlyUntrusted)
        }
        let counted = records.indices.filter { !isRemoved[$0] && counts(records[$0]) }
        let foreign = counted.reduce(total) { $0 - records[$1].size }
        guard !policy.isSatisfied(total: total - foreign, free: free) else { return }
        let kept = graph.withAncestors(
            of: records.indices.filter {
                !isRemoved[$0] && !(isEvictable($0, policy) && counts(records[$0]) && matches(records[$0]))
            })
        let candidates = counted.filter { !kept.contains($0) }.sorted(by: isEvictedBefore)
        let target = policy.target(total: total - foreign, free: free)
        var shares = order == .leastRecentlyUsed ? nil : CacheShares(of: counted.map { owned[$0] }, within: target)
        for round in shares == nil ? [.all] : Round.allCases {
            // The cache stays larger while builds exceed their share; only a nearly full disk makes others pay.
            let excess = round == .overShare ? 0 : shares?.excessInUse ?? 0
            var needed: Set<Int> = []
            for index in candidates where !isRemoved[index] {
                let expectedFree = free + (order == .fairUntilFree ? 0 : excess)
                guard !policy.isSatisfied(total: total - foreign - excess, free: expectedFree) else { return }
                let record = records[index]
                let isSelected =
                    switch round {
                    case .overShare: shares?.isExceeded(byOwnerOf: record) == true
                    case .untrusted: record.isUntrusted
                    case .all: true
                    }
                guard isSelected, !needed.contains(index) else {
                    needed.formUnion(graph.parents[index])
                    continue
                }
                isRemoved[index] = true
                removals.append(record)
                shares?.remove(record)
                total -= record.size
                free += record.size
            }
        }
    }

    /// Applies a node's policies on a disk of `diskBytes`, then evicts more until `space` bytes fit within the hard
    /// limit.
    ///
    /// Returns whether the space is available afterwards; entries in use and other programs may prevent that. Nothing
    /// is evicted for space that cannot be freed, unless `isUrgent` says that work has already failed on a full disk.
    /// Nothing is evicted from a disk of unknown size.
    ///
    /// - Throws: `FilterError` if a filter of a policy is invalid.
    package mutating func enforce(
        _ limits: DiskLimits, on diskBytes: Int64, for space: Int64, isUrgent: Bool = false
    ) throws(FilterError) -> Bool {
        guard diskBytes > 0 else { return true }
        // The space that other programs leave, whether it is free or used by the cache.
        let share = total + free
        for policy in limits.policies(on: diskBytes) {
            try apply(policy.within(share, isConfigured: limits.hasFreeSpaceTarget), .fair)
        }
        let hardLimit = limits.hardLimit(on: diskBytes, share: share)
        for needed in isUrgent || space == 0 ? [space] : [space, 0]
        where !hardLimit.admits(needed, total: total, free: free) {
            var attempt = self
            try attempt.apply(hardLimit.policy(for: needed), .fairUntilFree)
            if needed == 0 || isUrgent || hardLimit.admits(needed, total: attempt.total, free: attempt.free) {
                self = attempt
                break
            }
        }
        return hardLimit.admits(space, total: total, free: free)
    }

    /// Returns the actual usage, given that the disk has `free` bytes after the evictions.
    ///
    /// It can exceed `total`: entries may have come into use meanwhile, and files shared with other entries still take
    /// space.
    package func total(whenFree free: Int64) -> Int64 { total + max(0, self.free - free) }

    private func isEvictable(_ index: Int, _ policy: GCPolicy) -> Bool {
        let record = records[index]
        guard !record.isInUse else { return false }
        let isExempt = record.kind == "internal" || record.kind == "frontend" || record.isShared
        guard policy.includesAll || !isExempt else { return false }
        return policy.keepDuration == 0 || graph.lastUsed[index] <= now - policy.keepDuration
    }

    private func isEvictedBefore(_ one: Int, _ other: Int) -> Bool {
        if effectiveLastUsed[one] != effectiveLastUsed[other] {
            return effectiveLastUsed[one] < effectiveLastUsed[other]
        }
        if graph.depth[one] != graph.depth[other] { return graph.depth[one] > graph.depth[other] }
        return records[one].id < records[other].id
    }
}

extension GCPolicy {
    /// Returns the size at which a cache of `total` bytes, on a disk with `free` bytes, meets the policy.
    fileprivate func target(total: Int64, free: Int64) -> Int64 {
        let sizes = [bytesMax > 0 ? bytesMax : nil, freeBytesMin > 0 ? total + free - freeBytesMin : nil]
        return max(0, reservedBytes, sizes.compactMap(\.self).min() ?? 0)
    }
}

/// The parent relation of usage records, by their index in a list.
struct UsageGraph {
    let parents: [[Int]]
    /// The number of generations of ancestors.
    ///
    /// Parents may form a cycle, because equal layers are stored once.
    private(set) var depth: [Int]
    /// The latest use of each record or any of its descendants.
    private(set) var lastUsed: [Int64]

    init(_ records: [CacheUsage]) {
        let places = Dictionary(records.enumerated().map { ($1.id, $0) }) { first, _ in first }
        parents = records.map { $0.parents.compactMap { places[$0] } }
        depth = Array(repeating: -1, count: records.count)
        lastUsed = []
        for index in records.indices { measure(index) }
        lastUsed = propagatedToParents(records.map { $0.lastUsed ?? $0.created })
    }

    /// Raises each record's time to the latest time of its descendants.
    func propagatedToParents(_ times: [Int64]) -> [Int64] {
        var times = times
        for index in times.indices.sorted(by: { depth[$0] > depth[$1] }) {
            for parent in parents[index] { times[parent] = max(times[parent], times[index]) }
        }
        return times
    }

    private mutating func measure(_ start: Int) {
        // Iterative, because a chain may be as long as the list.
        var path = [start]
        while let last = path.last {
            guard depth[last] < 0 else {
                path.removeLast()
                continue
            }
            let unknown = parents[last].filter { depth[$0] < 0 && !path.contains($0) }
            if unknown.isEmpty {
                depth[last] = (parents[last].map { depth[$0] }.max() ?? -1) + 1
                path.removeLast()
            } else {
                path += unknown
            }
        }
    }

    /// Returns the given records and all their ancestors.
    func withAncestors(of indices: [Int]) -> Set<Int> {
        var done = Set(indices)
        var rest = indices
        while let next = rest.popLast() {
            for parent in parents[next] where done.insert(parent).inserted { rest.append(parent) }
        }
        return done
    }
}

/// Plans evictions, and relies on another node's replica only after that node has granted a lease on it.
///
/// Otherwise two nodes could evict the last two replicas of a result, each because the other one holds it.
package struct EvictionPlanner: Sendable {
    package enum Step: Sendable {
        /// The caller requests leases on these entries from other nodes, and passes the result to `confirmed`.
        case confirm([CacheUsage])
        case done(GCPlan, hasSpace: Bool)
    }

    /// After this many rounds, entries without a lease count as the only replica, so that a full disk does not keep
    /// waiting.
    private static let queriesMax = 4

    private var report: DiskUsageReport
    private let limits: DiskLimits
    private let space: Int64
    private let isUrgent: Bool
    /// Nanoseconds since 1970.
    private let now: Int64
    private var leased: Set<String> = []
    private var queries = 0

    /// Creates a planner; the arguments are those of `GCPlan.enforce`.
    package init(_ report: DiskUsageReport, _ limits: DiskLimits, for space: Int64, isUrgent: Bool, now: Int64) {
        self.report = report
        self.limits = limits
        self.space = space
        self.isUrgent = isUrgent
        self.now = now
    }

    /// Returns the next step.
    ///
    /// - Throws: `FilterError` if a filter of a policy is invalid.
    package mutating func next() throws(FilterError) -> Step {
        while true {
            var plan = GCPlan(report, now: now)
            let hasSpace = try plan.enforce(limits, on: report.diskBytes, for: space, isUrgent: isUrgent)
            let unconfirmed = plan.removals.filter { $0.isElsewhere && !leased.contains($0.id) }
            guard !unconfirmed.isEmpty else { return .done(plan, hasSpace: hasSpace) }
            queries += 1
            if queries <= Self.queriesMax { return .confirm(unconfirmed) }
            clearHolders { [leased] in !leased.contains($0.id) }
        }
    }

    /// Records the ids of the entries in `asked` that another node has leased.
    package mutating func confirmed(_ requested: [CacheUsage], leased kept: Set<String>) {
        leased.formUnion(kept)
        let denied = Set(requested.map(\.id)).subtracting(kept)
        clearHolders { denied.contains($0.id) }
    }

    /// Treats the matching entries as the only replica from now on.
    private mutating func clearHolders(where isDenied: (CacheUsage) -> Bool) {
        for index in report.records.indices where isDenied(report.records[index]) { report.records[index].keepers = [] }
    }
}
