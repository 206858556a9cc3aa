package import OCI

/// Builds a `CacheConfig` record by record, merging equal records and layers.
///
/// Equal caches get equal configs regardless of insertion order, so that an image with an inline cache keeps its
/// digest.
package struct CacheConfigBuilder: Sendable {
    /// A snapshot as its blobs, lowest first.
    package struct Result: Sendable, Hashable {
        var blobs: [Digest]
        /// Nanoseconds since 1970; nil if unknown.
        var created: Int64?

        package init(blobs: [Digest], created: Int64?) {
            self.blobs = blobs
            self.created = created
        }
    }

    private var layers: [CacheConfig.Layer] = []
    private var layerIndexes: [CacheConfig.Layer: Int] = [:]
    private var records: [CacheConfig.Record] = []
    /// By the record without its results.
    private var recordIndexes: [CacheConfig.Record: Int] = [:]

    package init() {}

    /// Adds a record and returns its index.
    ///
    /// `inputs` has the keys of each input; none of these lists may be empty.
    package mutating func add(_ digest: Digest, inputs: [[CacheConfig.Input]] = [], result: Result? = nil) -> Int {
        precondition(inputs.allSatisfy { !$0.isEmpty }, "an input of \(digest) has no key")
        let sorted = inputs.map { keys in
            Set(keys).sorted { ($0.link, $0.selector) < ($1.link, $1.selector) }
        }
        let record = CacheConfig.Record(digest: digest, inputs: sorted)
        let index = recordIndexes[record] ?? records.count
        if index == records.count {
            records.append(record)
            recordIndexes[record] = index
        }
        if let result, let layer = layer(of: result.blobs), records[index].results.isEmpty {
            records[index].results = [CacheConfig.Result(layer: layer, created: result.created)]
        }
        return index
    }

    /// Adds the layers and returns the index of the top one; nil for an empty snapshot.
    private mutating func layer(of blobs: [Digest]) -> Int? {
        var parent: Int?
        for blob in blobs {
            let layer = CacheConfig.Layer(blob: blob, parent: parent)
            let index = layerIndexes[layer] ?? layers.count
            if index == layers.count {
                layers.append(layer)
                layerIndexes[layer] = index
            }
            parent = index
        }
        return parent
    }

    /// The config in canonical order.
    package var config: CacheConfig {
        var config = CacheConfig()
        let layerOrder = Self.order(layers.indices) { left, right in
            let (one, other) = (layers[left], layers[right])
            guard one.blob == other.blob else { return one.blob < other.blob }
            return chain(to: one.parent).lexicographicallyPrecedes(chain(to: other.parent))
        }
        config.layers = layerOrder.sorted.map { index in
            var layer = layers[index]
            layer.parent = layer.parent.map { layerOrder.indexes[$0] }
            return layer
        }
        let names = recordNames
        let recordOrder = Self.order(records.indices) {
            (records[$0].digest, names[$0]) < (records[$1].digest, names[$1])
        }
        config.records = recordOrder.sorted.map { index in
            var record = records[index]
            record.inputs = record.inputs.map { keys in
                keys.map { CacheConfig.Input(selector: $0.selector, link: recordOrder.indexes[$0.link]) }
                    .sorted { ($0.link, $0.selector) < ($1.link, $1.selector) }
            }
            record.results = record.results.map {
                CacheConfig.Result(layer: layerOrder.indexes[$0.layer], created: $0.created)
            }
            return record
        }
        return config
    }

    private static func order(
        _ indices: Range<Int>, _ precedes: (Int, Int) -> Bool
    ) -> (sorted: [Int], indexes: [Int]) {
        let sorted = indices.sorted(by: precedes)
        var indexes = [Int](repeating: 0, count: sorted.count)
        for (position, old) in sorted.enumerated() { indexes[old] = position }
        return (sorted, indexes)
    }

    private func chain(to layer: Int?) -> [Digest] {
        var chain: [Digest] = []
        var next = layer
        while let index = next {
            chain.append(layers[index].blob)
            next = layers[index].parent
        }
        return chain
    }

    /// A digest of each record that is independent of insertion order.
    ///
    /// Inputs always precede their dependents.
    private var recordNames: [Digest] {
        var names: [Digest] = []
        for record in records {
            var hasher = DigestHasher()
            hasher.update(record.digest.bytes)
            for keys in record.inputs {
                hasher.update([1])
                for key in keys.map({ Array($0.selector.utf8) + names[$0.link].bytes }).sorted(by: {
                    $0.lexicographicallyPrecedes($1)
                }) {
                    hasher.update(key)
                }
            }
            names.append(hasher.finish())
        }
        return names
    }
}
