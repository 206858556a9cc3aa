package import ClusterModel
package import CacheMap

extension CacheKeyDerivation {
    /// The key under which a vertex that ignores the cache runs once for a build, whichever home leads that.
    ///
    /// Nil for other vertices, and once a holder has lost the result: the key would lead to that holder again.
    package static func key(of id: VertexID, inBuild build: BuildID, _ solver: Solver) -> CacheKey? {
        guard let vertex = solver.live[id], vertex.ignoresCache, vertex.resultsLost == 0, let key = vertex.key else {
            return nil
        }
        return sourceKey(kind: "without the cache", identity: [build.rawValue, "\(key)"])
    }
}
