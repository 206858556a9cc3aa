package import Authorization
package import ClusterModel
package import Interfaces

/// The retention policy of build records.
///
/// A record expires when it is older than `age` and not among its team's newest `count`; pinned records never expire. A node
/// also has hard limits for bursts of builds, and then drops the oldest records of the scopes that use the most.
package struct HistoryLimits: Sendable {
    /// The maximum number of entries per node, including replicas and tombstones.
    package static let entriesMax = StateLimit.buildRecords.capacity
    /// The maximum number of pinned entries per node; they are never evicted.
    package static let pinnedMax = 1_000
    /// The maximum size of all documents, which are kept in memory.
    package static let documentBytesMax = 64 << 20
    /// The maximum size of all blobs on disk.
    package static let blobBytesMax: Int64 = 2 << 30
    /// The time for which a tombstone is kept for nodes that were offline: a week, in nanoseconds.
    package static let deletionAge: Int64 = 7 * 86_400 * 1_000_000_000
    /// Two days and fifty builds, as in BuildKit.
    package static let standard = HistoryLimits(age: .seconds(48 * 3_600), count: 50)

    package var age: Duration
    package var count: Int
    package var scopes: LiveSetting<ScopePolicies> = LiveSetting(ScopePolicies())
    /// The maximum size of all blobs on this node's disk.
    private var blobBytes = Self.blobBytesMax

    package init(age: Duration, count: Int) {
        self.age = age
        self.count = count
    }

    /// Whoever turns the history off wants no summaries either.
    var keepsSummaries: Bool { count > 0 || age > .zero }

    /// Lowers the size of the blobs to a tenth of a cache of `capacity` bytes, but keeps room for some long logs.
    package mutating func fit(inCacheOf capacity: Int64) {
        blobBytes = min(Self.blobBytesMax, max(capacity / 10, 16 << 20))
    }

    /// Returns why a record may not be pinned in addition to those among `entries`; nil if it may.
    ///
    /// A team leaves half of the pins and bytes to other teams that have records, and untrusted scopes share a quarter.
    package func refusal(toPin entry: HistoryEntry, among entries: some Collection<HistoryEntry>) -> String? {
        let pinned = entries.filter(\.isPinned)
        guard pinned.count < Self.pinnedMax else {
            return "\(pinned.count) build records are pinned at this node, which is the maximum; unpin or delete some"
        }
        guard !entry.scope.isRoot else { return nil }
        let scopes: ScopePolicies = scopes.current
        let team = scopes.owner(of: entry.scope).team
        var limits = scopes.limits(of: entry.scope, within: Int64(Self.pinnedMax / 2))
        if !team.isUntrusted {
            let isAlone = entries.allSatisfy { team.scope.contains($0.scope) }
            limits[team] = Int64(isAlone ? Self.pinnedMax : Self.pinnedMax / 2)
        }
        let owned = (pinned + [entry]).map { (owner: scopes.owner(of: $0.scope), entry: $0) }
        for (owner, limit) in limits.sorted(by: { $0.key.scope > $1.key.scope }) {
            let usage = owned.filter { owner.contains($0.owner) }.reduce(Usage()) { $0.adding($1.entry) }
            guard max(usage.entries, share(of: usage) * Double(Self.pinnedMax)) > Double(limit) else { continue }
            return "the pinned build records of \(owner) would exceed their share of this node's history; unpin or "
                + "delete some"
        }
        return nil
    }

    /// Returns the references that have expired at `now`, in nanoseconds since 1970.
    package func expired(of entries: some Sequence<HistoryEntry>, at now: Int64) -> [String] {
        let nanoseconds = age.components.seconds.multipliedReportingOverflow(by: 1_000_000_000)
        let oldest = nanoseconds.overflow ? Int64.min : now.subtractingReportingOverflow(nanoseconds.partialValue).0
        // Each build asks, and mostly nothing has expired.
        let all: [HistoryEntry] = Array(entries)
        let mayBeOld: Bool = all.contains {
            $0.isDeleted ? $0.created < now - Self.deletionAge : $0.completed ?? now < oldest
        }
        guard mayBeOld || share(of: all.reduce(Usage()) { $0.adding($1) }) > 1 else { return [] }
        let newestFirst = all.sorted { ($0.created, $0.reference) > ($1.created, $1.reference) }
        let teams = Dictionary(
            uniqueKeysWithValues: Set(newestFirst.map(\.scope)).map { ($0, scopes.current.owner(of: $0).team) })
        var records: [DiskOwner: Int] = [:]
        var (expired, rest) = ([String](), [HistoryEntry]())
        for entry in newestFirst {
            let team = teams[entry.scope] ?? .root
            // Pinned records do not count against `count`.
            if !entry.isDeleted, !entry.isPinned { records[team, default: 0] += 1 }
            let isOld =
                entry.isDeleted
                ? entry.created < now - Self.deletionAge
                : records[team, default: 0] > count && (entry.completed ?? now) < oldest
            if !entry.isPinned, isOld { expired.append(entry.reference) } else { rest.append(entry) }
        }
        return excess(of: rest).isEmpty ? expired : expired + excess(of: fairOrder(rest, depth: 0))
    }

    /// Returns the references that do not fit into the hard limits if the entries are kept in this order.
    private func excess(of entries: [HistoryEntry]) -> [String] {
        var kept = Usage()
        return entries.compactMap { entry in
            let usage = kept.adding(entry)
            guard entry.isPinned || share(of: usage) <= 1 else { return entry.reference }
            kept = usage
            return nil
        }
    }

    /// Orders the entries of a scope at `depth` and its descendants, given newest first, by their claim to be kept.
    ///
    /// The scope has the same share as all its descendants together, and each child the same as its siblings. So a
    /// client gains nothing by spreading its builds over new scopes.
    private func fairOrder(_ entries: [HistoryEntry], depth: Int) -> [HistoryEntry] {
        let own = entries.filter { $0.scope.components.count == depth }
        guard own.count < entries.count else { return own }
        let below = entries.filter { $0.scope.components.count > depth }
        let children = Dictionary(grouping: below) { $0.scope.components[depth] }
        return interleaved([own, interleaved(children.values.map { fairOrder($0, depth: depth + 1) })])
    }

    /// Merges lists so that the next entry is always from the one that then has the smallest share.
    private func interleaved(_ lists: [[HistoryEntry]]) -> [HistoryEntry] {
        var ranked: [(share: Double, entry: HistoryEntry)] = []
        for list in lists {
            var usage = Usage()
            for entry in list {
                usage = usage.adding(entry)
                ranked.append((share(of: usage), entry))
            }
        }
        // Among equal shares, the newest is first.
        return ranked.sorted {
            ($0.share, $1.entry.created, $1.entry.reference) < ($1.share, $0.entry.created, $0.entry.reference)
        }.map(\.entry)
    }

    /// Returns the largest fraction of any hard limit.
    private func share(of usage: Usage) -> Double {
        max(
            usage.entries / Double(Self.entriesMax), usage.documentBytes / Double(Self.documentBytesMax),
            usage.blobBytes / Double(blobBytes))
    }

    /// The resources that some entries use.
    private struct Usage {
        var entries = 0.0
        var documentBytes = 0.0
        var blobBytes = 0.0

        func adding(_ entry: HistoryEntry) -> Usage {
            Usage(
                entries: entries + 1, documentBytes: documentBytes + Double(entry.document.count),
                blobBytes: entry.blobs.reduce(blobBytes) { $0 + Double($1.size) })
        }
    }
}
