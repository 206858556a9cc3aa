package import CacheMap
package import ClusterModel
internal import OCI

/// The stored result of a cache key.
package struct CacheRecord: Hashable, Sendable {
    /// The scoped key (`CacheKey.scoped`) under which the record is stored and announced.
    package var key: CacheKey
    /// The step's key, which is the same in all scopes, and from which the keys of its consumers derive.
    package var canonicalKey: CacheKey
    /// The scope of the build that wrote the record.
    package var scope = CacheScope.root
    /// One layer chain per output of the op, by output index; nil for an output that was not produced.
    package var outputs: [LayerChain?]
    /// Unix time in seconds.
    package var created: Int64
    /// Unix time in seconds.
    package var lastUsed: Int64
    /// The execution time in seconds, which is what a cache hit saves.
    package var cost: Double
    /// A description of the op for `du` and `explain`.
    package var description: String
    /// The runs that the result derives from.
    package var lineage = Lineage()
    /// The runs that an alias depends on.
    ///
    /// After a lookup they belong to the alias that found the record. When storing, they apply to the aliases that are
    /// stored with it.
    package var reads = Lineage()
    /// The private sources of the step's graph, which the lineage lacks; nil unless this node ran it and has a bucket.
    package var sourceMark: AccessMark?

    package init(
        key: CacheKey, canonicalKey: CacheKey, outputs: [LayerChain?], created: Int64, lastUsed: Int64, cost: Double,
        description: String
    ) {
        self.key = key
        self.canonicalKey = canonicalKey
        self.outputs = outputs
        self.created = created
        self.lastUsed = lastUsed
        self.cost = cost
        self.description = description
    }

    /// Whether only one build knows the key, and needs the record after a failover.
    package var isBuildSpecific: Bool { key != canonicalKey.scoped(scope) }

    /// The total size of the record's layers, with each layer counted once.
    package var bytes: Int64 {
        var seen: Set<Digest> = []
        return outputs.layers.filter { seen.insert($0.id).inserted }.totalBytes
    }
}
