package import ClusterModel
internal import Synchronization

/// What a cache scope has used on one node.
package struct ScopeUsage: Sendable, Hashable {
    package var cpuTime: Duration
    package var cacheHits: UInt64
    /// The size of the cache that only this scope and its descendants need.
    package var bytes: Int64 = 0

    package init(cpuTime: Duration = .zero, cacheHits: UInt64 = 0) {
        self.cpuTime = cpuTime
        self.cacheHits = cacheHits
    }

    fileprivate mutating func add(_ other: ScopeUsage) {
        cpuTime += other.cpuTime
        cacheHits += other.cacheHits
    }
}

/// Counts the usage of cache scopes since the node started, in bounded memory.
///
/// A scope's usage includes that of its descendants. The root scope is not counted.
package final class ScopeUsageCounters: Sendable {
    /// The number of scopes that are kept; beyond it, the less recently active half is forgotten.
    package static let scopesMax = 1_000
    /// The number of top-level scopes with a metric label of their own.
    package static let teamsMax = 100
    /// The label of all further top-level scopes.
    package static let otherTeams = "*"

    private struct State {
        var scopes: [CacheScope: (usage: ScopeUsage, updated: Int)] = [:]
        var updates = 0
        /// Never forgotten, because Prometheus counters must not decrease.
        var teams: [String: ScopeUsage] = [:]
        var bytes: [CacheScope: Int64] = [:]

        func label(of team: String) -> String {
            teams[team] != nil || teams.count < ScopeUsageCounters.teamsMax ? team : ScopeUsageCounters.otherTeams
        }
    }

    private let state = Mutex(State())

    package init() {}

    package func add(_ usage: ScopeUsage, to scope: CacheScope) {
        guard let team = scope.components.first else { return }
        state.withLock { state in
            state.teams[state.label(of: team), default: ScopeUsage()].add(usage)
            for counted in scope.readable.dropLast() {
                var sum = state.scopes[counted]?.usage ?? ScopeUsage()
                sum.add(usage)
                state.updates += 1
                state.scopes[counted] = (sum, state.updates)
                guard state.scopes.count > Self.scopesMax else { continue }
                let median = state.scopes.values.map(\.updated).sorted()[Self.scopesMax / 2]
                state.scopes = state.scopes.filter { $0.value.updated >= median }
            }
        }
    }

    /// Returns the receiver of a container's CPU time; nil for the root scope.
    package func cpuCounter(of scope: CacheScope) -> (@Sendable (Duration) -> Void)? {
        guard !scope.isRoot else { return nil }
        return { self.add(ScopeUsage(cpuTime: $0), to: scope) }
    }

    /// Replaces the sizes of all scopes, after a scan of the disk.
    package func measured(_ bytes: [CacheScope: Int64]) {
        state.withLock { state in
            state.bytes = bytes
            for label in Array(state.teams.keys) { state.teams[label]?.bytes = 0 }
            for (scope, size) in bytes where scope.components.count == 1 {
                state.teams[state.label(of: scope.path), default: ScopeUsage()].bytes += size
            }
        }
    }

    /// The usage of top-level scopes, by metric label.
    package var teams: [String: ScopeUsage] { state.withLock(\.teams) }

    /// Returns the usage of a scope and its descendants, sorted by name; beyond `scopesMax`, the deepest are left out.
    package func usage(within visible: CacheScope) -> [(scope: CacheScope, usage: ScopeUsage)] {
        let (counted, bytes) = state.withLock { ($0.scopes, $0.bytes) }
        let scopes = Set(counted.keys).union(bytes.keys).filter(visible.contains)
        return scopes.sorted { ($0.components.count, $0) < ($1.components.count, $1) }.prefix(Self.scopesMax).sorted()
            .map { scope in
                var usage = counted[scope]?.usage ?? ScopeUsage()
                usage.bytes = bytes[scope] ?? 0
                return (scope, usage)
            }
    }
}
