package import GoFormats
package import Interfaces

/// What has to go from a disk, in the order in which it goes.
///
/// Longest unused first, where time counts more for what other nodes have too; and nothing before what was made from it: a
/// record never outlives a layer that it needs. What is in use stays, with all that it was made from. Each policy sees what
/// those before it have left.
package struct GCPlan: Sendable {
    /// What goes, children before their parents.
    package private(set) var removals: [CacheUsage] = []
    /// Bytes of all that stays.
    package private(set) var total: Int64
    /// Free bytes of the disk once the removals are gone.
    package private(set) var free: Int64

    /// What another node has too goes as if it were unused so many times as long.
    ///
    /// It costs a transfer when it is missed, not a step. But it does not go first of all: what every node has is what every
    /// build needs.
    private static let replicatedAgeFactor: Int64 = 4
    /// Longer times are all one: 36 years in nanoseconds.
    private static let idleMax: Int64 = 1 << 60

    private let records: [CacheUsage]
    private let graph: UsageGraph
    /// When each was used last, for the order in which they go.
    private let effectiveLastUsed: [Int64]
    private var isRemoved: [Bool]
    /// Nanoseconds since 1970.
    private let now: Int64

    /// Begins with nothing to remove; `now` is in nanoseconds since 1970.
    package init(_ report: DiskUsageReport, now: Int64) {
        records = report.records
        let graph = UsageGraph(report.records)
        self.graph = graph
        effectiveLastUsed = graph.propagatedToParents(
            report.records.indices.map { index in
                let idle = min(max(0, now - graph.lastUsed[index]), Self.idleMax)
                return now - (report.records[index].isElsewhere ? Self.replicatedAgeFactor * idle : idle)
            })
        isRemoved = Array(repeating: false, count: report.records.count)
        total = report.records.reduce(0) { $0 + $1.size }
        free = report.freeBytes
        self.now = now
    }

    /// Adds what a policy lets go, until it is content.
    ///
    /// - Throws: when one of its filters cannot be read.
    package mutating func apply(_ policy: GCPolicy) throws(FilterError) {
        let filter = try UsageFilter(policy.filters)
        guard !policy.isSatisfied(total: total, free: free) else { return }
        let kept = graph.withAncestors(
            of: records.indices.filter { !isRemoved[$0] && !isEvictable($0, policy, filter) })
        let candidates = records.indices.filter { !isRemoved[$0] && !kept.contains($0) }
        for index in candidates.sorted(by: isEvictedBefore) {
            guard !policy.isSatisfied(total: total, free: free) else { return }
            isRemoved[index] = true
            removals.append(records[index])
            total -= records[index].size
            free += records[index].size
        }
    }

    /// Adds what a node's limits let go on a disk of `diskBytes`, and then whatever else makes `room` below the ceiling.
    ///
    /// Returns whether there is that room then; what is in use, and other programs, may take too much. Nothing goes for room
    /// that cannot be made, unless it `isUrgent`: then work has failed for want of it, and each byte may help. Nothing goes of
    /// a disk of unknown size.
    ///
    /// - Throws: when a filter of a policy cannot be read.
    package mutating func enforce(
        _ limits: DiskLimits, on diskBytes: Int64, for space: Int64, isUrgent: Bool = false
    ) throws(FilterError) -> Bool {
        guard diskBytes > 0 else { return true }
        // What other programs leave, whoever has it now.
        let share = total + free
        for policy in limits.policies(on: diskBytes) {
            try apply(policy.within(share, isConfigured: limits.hasFreeSpaceTarget))
        }
        let hardLimit = limits.hardLimit(on: diskBytes, share: share)
        for needed in isUrgent || space == 0 ? [space] : [space, 0] where !hardLimit.admits(needed, total: total, free: free) {
            var attempt = self
            try attempt.apply(hardLimit.policy(for: needed))
            if needed == 0 || isUrgent || hardLimit.admits(needed, total: attempt.total, free: attempt.free) {
                self = attempt
                break
            }
        }
        return hardLimit.admits(space, total: total, free: free)
    }

    /// Bytes of what is there in truth if the disk has `free` bytes after the removals.
    ///
    /// Some may have come into use meanwhile, and files that other things have too are not gone yet.
    package func total(whenFree free: Int64) -> Int64 { total + max(0, self.free - free) }

    private func isEvictable(_ index: Int, _ policy: GCPolicy, _ filter: UsageFilter) -> Bool {
        let record = records[index]
        guard !record.isInUse, filter.matches(record) else { return false }
        let isExempt = record.kind == "internal" || record.kind == "frontend" || record.isShared
        guard policy.includesAll || !isExempt else { return false }
        return policy.keepDuration == 0 || graph.lastUsed[index] <= now - policy.keepDuration
    }

    private func isEvictedBefore(_ one: Int, _ other: Int) -> Bool {
        if effectiveLastUsed[one] != effectiveLastUsed[other] { return effectiveLastUsed[one] < effectiveLastUsed[other] }
        if graph.depth[one] != graph.depth[other] { return graph.depth[one] > graph.depth[other] }
        return records[one].id < records[other].id
    }
}

/// What was made from what, by position in a list of records.
struct UsageGraph {
    private var parents: [[Int]]
    /// How many generations are below; parents may form a circle, as equal layers are one.
    private(set) var depth: [Int]
    /// Of the record or of anything that was made from it, whichever is later.
    private(set) var lastUsed: [Int64]

    init(_ records: [CacheUsage]) {
        let places = Dictionary(records.enumerated().map { ($1.id, $0) }) { first, _ in first }
        parents = records.map { $0.parents.compactMap { places[$0] } }
        depth = Array(repeating: -1, count: records.count)
        lastUsed = []
        for index in records.indices { measure(index) }
        lastUsed = propagatedToParents(records.map { $0.lastUsed ?? $0.created })
    }

    /// These times, or those of what was made from each record if they are later.
    func propagatedToParents(_ times: [Int64]) -> [Int64] {
        var times = times
        for index in times.indices.sorted(by: { depth[$0] > depth[$1] }) {
            for parent in parents[index] { times[parent] = max(times[parent], times[index]) }
        }
        return times
    }

    private mutating func measure(_ start: Int) {
        // Without recursion: a chain may be as long as the list.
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

    /// These records, what they were made from, and so on.
    func withAncestors(of indices: [Int]) -> Set<Int> {
        var done = Set(indices)
        var rest = indices
        while let next = rest.popLast() {
            for parent in parents[next] where done.insert(parent).inserted { rest.append(parent) }
        }
        return done
    }
}

/// Finds what has to go from a disk, and counts on another node's copy only if that node has promised to keep it.
///
/// Two nodes would remove the last two copies of a result otherwise, each because the other one has it.
package struct EvictionPlanner: Sendable {
    package enum Step: Sendable {
        /// `answered` has to say which of these other nodes promise to keep for now.
        case confirm([CacheUsage])
        case done(GCPlan, hasSpace: Bool)
    }

    /// Then what nobody has promised counts as the only copy: a full disk does not wait for more answers.
    private static let queriesMax = 4

    private var report: DiskUsageReport
    private let limits: DiskLimits
    private let space: Int64
    private let isUrgent: Bool
    /// Nanoseconds since 1970.
    private let now: Int64
    private var leased: Set<String> = []
    private var queries = 0

    /// Begins a search for what `GCPlan.follow` makes of the limits.
    package init(_ report: DiskUsageReport, _ limits: DiskLimits, for space: Int64, isUrgent: Bool, now: Int64) {
        self.report = report
        self.limits = limits
        self.space = space
        self.isUrgent = isUrgent
        self.now = now
    }

    /// What comes next.
    ///
    /// - Throws: when a filter of a policy cannot be read.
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

    /// Takes the names of those things in `asked` that another node keeps.
    package mutating func confirmed(_ asked: [CacheUsage], leased kept: Set<String>) {
        leased.formUnion(kept)
        let denied = Set(asked.map(\.id)).subtracting(kept)
        clearHolders { denied.contains($0.id) }
    }

    /// Counts these things as only copies from now on.
    private mutating func clearHolders(where isDenied: (CacheUsage) -> Bool) {
        for index in report.records.indices where isDenied(report.records[index]) { report.records[index].keepers = [] }
    }
}
