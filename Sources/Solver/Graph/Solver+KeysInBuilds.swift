package import CacheMap

extension Solver {
    /// The key under which a vertex that ignores the cache runs once for a build, whichever home leads that.
    ///
    /// Nil for other vertices, and once a holder has lost the result: the key would lead to that holder again.
    package func key(of id: VertexID, inBuild build: BuildID) -> CacheKey? {
        guard let vertex = live[id], vertex.ignoresCache, vertex.resultsLost == 0, let key = vertex.key else {
            return nil
        }
        return CacheKeyAlgebra.sourceKey(kind: "without the cache", identity: [build, "\(key)"])
    }
}
