internal import CacheMap
internal import ClusterModel
internal import OCI
internal import Solver

/// Cache lookups of builds with a TTL.
///
/// A lookup skips a result that derives from an expired run, and the builds remember that run. Its step then runs with
/// the generation that follows from the run, which is the same for all builds that saw it. So the claim on the key lets
/// one of them run the step, and the new result invalidates the old one in their scope.
extension SolverShell {
    /// Whether a record is too old for the vertex's builds.
    ///
    /// A key-only record has no result that could be.
    func hasExpired(_ record: FoundRecord, for id: VertexID) -> Bool {
        guard solver.expiry(of: id) != nil, !record.isKeyOnly else { return false }
        let created = record.result.outputs.layers.compactMap(\.created).max()
        return hasExpired(record.lineage, created: created, for: id, key: record.canonicalKey)
    }

    /// Whether a result of this lineage is too old for the vertex's builds; they remember the expired runs.
    func hasExpired(_ lineage: Lineage, created: Int64?, for id: VertexID, key: CacheKey) -> Bool {
        let runs = solver.expiredRuns(in: lineage, created: created, for: id, key: key)
        for build in solver.builds(of: id) {
            for run in runs {
                let known = expiredKeys[build]?[run.key] ?? 0
                expiredKeys[build, default: [:]][run.key] = max(known, run.nextGeneration)
            }
        }
        return !runs.isEmpty
    }

    /// Returns the generation that replaces the expired runs or lost writers of a vertex's key; nil if its builds have seen none.
    func generation(replacing key: CacheKey, of id: VertexID) -> Int64? {
        solver.builds(of: id).flatMap { [expiredKeys[$0]?[key], clients[$0]?.lostWriters[key]?.nextGeneration] }
            .compactMap(\.self).max()
    }
}

extension Lineage.Run {
    /// The generation of its replacement.
    var nextGeneration: Int64 { min(max(id, generation), .max - 1) + 1 }
}
