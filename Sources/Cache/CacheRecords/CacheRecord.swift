package import CacheMap
package import ClusterModel
internal import OCI

/// A stored result: what a cache key gave.
package struct CacheRecord: Hashable, Sendable {
    package var key: CacheKey
    /// The key under which the result is known to all nodes when several keys lead to it; else `key` itself.
    package var canonicalKey: CacheKey
    /// One tree per output of the op, by output index; nil for an output that was not made.
    package var outputs: [LayerChain?]
    /// Unix time in seconds.
    package var created: Int64
    /// Unix time in seconds.
    package var lastUsed: Int64
    /// Seconds that executing it took: what a hit saves.
    package var cost: Double
    /// The op in words, for `du` and `explain`.
    package var description: String
    /// The runs that the result derives from.
    package var lineage = Lineage()
    /// The runs that an alias relies on: the alias that found the record, or those that are stored with it.
    package var reads = Lineage()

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

    /// Bytes of the layers that it names, each counted once.
    package var bytes: Int64 {
        var seen: Set<Digest> = []
        return outputs.layers.filter { seen.insert($0.id).inserted }.totalBytes
    }
}
