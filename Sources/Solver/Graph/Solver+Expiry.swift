package import CacheMap
package import ClusterModel
package import LLB

/// Results that are older than a build's TTL.
///
/// Only builds with the same TTL share vertices, and a build does not join results that have expired for it.
extension Solver {
    mutating func setExpiry(_ expiry: CacheExpiry, of build: BuildID) {
        expiries[build] = expiry
        var runs: [CacheScope: Set<Lineage.Run>] = [:]
        for vertex in live.values where vertex.builds.contains(where: { expiries[$0]?.ttl == expiry.ttl }) {
            runs[vertex.scope, default: []].formUnion(vertex.reads.runs + (vertex.result?.lineage.runs ?? []))
        }
        for (scope, runs) in runs where !expired(Array(runs), created: 0, by: expiry).isEmpty {
            epochs[scope, default: 0] += 1
        }
    }

    /// Returns the expiry of the latest build that holds a vertex; nil if its builds have no TTL.
    package func expiry(of id: VertexID) -> CacheExpiry? {
        builds(of: id).compactMap { expiries[$0] }.max { $0.started < $1.started }
    }

    /// Returns the expired runs among those of a cached result for the vertex, whose canonical key is `key`.
    ///
    /// `created` is the result's time, which stands in for the runs whose time a remote cache did not keep.
    package func expiredRuns(in lineage: Lineage, created: Int64?, for id: VertexID, key: CacheKey) -> [Lineage.Run] {
        guard let expiry = expiry(of: id) else { return [] }
        let expires = live[id]?.vertex.operation.expires == true
        return expired(lineage.runs, created: created ?? 0, by: expiry).filter { expires || $0.key != key }
    }

    private func expired(_ runs: [Lineage.Run], created: Int64, by expiry: CacheExpiry) -> [Lineage.Run] {
        let old = runs.filter { run in
            guard run.id != Lineage.Run.deterministic else { return false }
            return expiry.hasExpired(runEndedAt: run.id == Lineage.Run.remote ? created : run.id)
        }
        guard !old.isEmpty else { return [] }
        let exempt = Set(live.values.lazy.filter { !$0.vertex.operation.expires }.compactMap(\.key))
        return old.filter { !exempt.contains($0.key) }
    }
}

extension Pb_Op {
    /// Whether its results age, because it is a command with network access.
    package var expires: Bool {
        guard case .exec(let exec) = op else { return false }
        return exec.network != .none
    }
}
