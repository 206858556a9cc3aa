internal import Authorization
internal import ClusterModel
internal import Interfaces

/// Divides the size to which a cache must shrink among teams, with max-min fairness.
///
/// Each top-level scope and the root get an equal share, and what one does not need goes to the others. A team's
/// untrusted scopes together get a quarter of its share, and whatever its trusted ones do not need.
struct CacheShares {
    private static let untrustedDivisor: Int64 = 4

    /// The bytes by which the trusted or the untrusted part of each team exceeds its share.
    private var excess: [DiskOwner: Int64] = [:]
    /// The bytes that running builds use beyond the shares of their teams.
    private(set) var excessInUse: Int64 = 0

    /// Nil if all entries have the same owner, who then has everything.
    init?(of entries: [CacheUsage], within target: Int64) {
        var (sizes, inUse) = ([DiskOwner: Int64](), [DiskOwner: Int64]())
        for entry in entries {
            sizes[entry.owner.team, default: 0] += entry.size
            if entry.isUsedByBuilds { inUse[entry.owner.team, default: 0] += entry.size }
        }
        guard sizes.count > 1 else { return nil }
        let teams = Dictionary(sizes.map { ($0.key.scope, $0.value) }, uniquingKeysWith: +)
        var left = target
        for (rank, (team, size)) in teams.sorted(by: { ($0.value, $0.key) < ($1.value, $1.key) }).enumerated() {
            let share = min(size, left / Int64(teams.count - rank))
            left -= share
            let (trusted, untrusted) = (DiskOwner(team, isUntrusted: false), DiskOwner(team, isUntrusted: true))
            let part = min(sizes[untrusted] ?? 0, max(share / Self.untrustedDivisor, share - (sizes[trusted] ?? 0)))
            for (owner, share) in [(untrusted, part), (trusted, share - part)] {
                excess[owner] = (sizes[owner] ?? 0) - share
                excessInUse += max(0, (inUse[owner] ?? 0) - share)
            }
        }
    }

    func isExceeded(byOwnerOf entry: CacheUsage) -> Bool { excess[entry.owner.team] ?? 0 > 0 }

    mutating func remove(_ entry: CacheUsage) { excess[entry.owner.team]? -= entry.size }
}

extension CacheUsage {
    /// Whether it is in use only until some builds end.
    var isUsedByBuilds: Bool { isInUse && kind != Self.savedImageKind && kind != "internal" }
}
