package import ClusterModel
package import CacheMap

extension CacheKeyDerivation {
    /// Returns the key under which a vertex that ignores the cache runs once per build, across coordinator failovers.
    ///
    /// Nil for other vertices, and after a holder has lost the result, because the key would lead to that holder again.
    package static func key(of id: VertexID, inBuild build: BuildID, _ solver: Solver) -> CacheKey? {
        guard let vertex = solver.live[id], vertex.ignoresCache, vertex.resultsLost == 0, let key = vertex.key else {
            return nil
        }
        return sourceKey(kind: "without the cache", identity: [build.rawValue, "\(key)"])
    }
}
