package import OCI

/// What a cache in a registry, a directory or a bucket says of itself: which keys have which layers.
///
/// BuildKit's format `application/vnd.buildkit.cacheconfig.v0`. Layers and records refer to each other by index. A
/// value that was decoded by `init(json:)` is checked: all indices are in range, and neither layers nor records go in
/// circles.
package struct CacheConfig: Sendable, Hashable {
    package static let mediaType = "application/vnd.buildkit.cacheconfig.v0"

    /// Largest config that is read, in bytes.
    ///
    /// BuildKit reads at most 1 MiB of a registry or directory.
    package static let bytesMax = 8 << 20
    package static let recordsMax = 100_000
    package static let layersMax = 50_000
    /// Most layers below one result.
    package static let chainMax = 4096

    /// A blob on top of those below it.
    package struct Layer: Sendable, Hashable {
        package var blob: Digest
        /// The layer right below, by index; nil for the lowest.
        package var parent: Int?
        /// Told by stores that keep no manifest beside the config: S3 and GitHub's.
        package var annotations: Annotations?

        package init(blob: Digest, parent: Int?, annotations: Annotations? = nil) {
            self.blob = blob
            self.parent = parent
            self.annotations = annotations
        }
    }

    /// What a descriptor says of a layer's blob.
    package struct Annotations: Sendable, Hashable {
        package var mediaType: String
        package var diffID: Digest
        package var size: Int64
        /// Nanoseconds since 1970; nil if unknown.
        package var created: Int64?

        package init(mediaType: String, diffID: Digest, size: Int64, created: Int64?) {
            self.mediaType = mediaType
            self.diffID = diffID
            self.size = size
            self.created = created
        }
    }

    /// One cache key and its results.
    package struct Record: Sendable, Hashable {
        package var digest: Digest
        /// For each input of the operation, the keys that it may have; all are equally good.
        package var inputs: [[Input]]
        package var results: [Result]
        /// Results whose layers are no chain of `layers`.
        package var chains: [Chain]

        package init(digest: Digest, inputs: [[Input]] = [], results: [Result] = [], chains: [Chain] = []) {
            self.digest = digest
            self.inputs = inputs
            self.results = results
            self.chains = chains
        }
    }

    /// A key of an input.
    package struct Input: Sendable, Hashable {
        /// Which part of the input counts; empty for all.
        package var selector: String
        /// The key's record, by index.
        package var link: Int

        package init(selector: String = "", link: Int) {
            self.selector = selector
            self.link = link
        }
    }

    /// A tree by its highest layer.
    package struct Result: Sendable, Hashable {
        package var layer: Int
        /// Nanoseconds since 1970; nil if unknown.
        package var created: Int64?

        package init(layer: Int, created: Int64?) {
            self.layer = layer
            self.created = created
        }
    }

    /// A tree by all its layers, the lowest first.
    package struct Chain: Sendable, Hashable {
        package var layers: [Int]
        /// Nanoseconds since 1970; nil if unknown.
        package var created: Int64?

        package init(layers: [Int], created: Int64?) {
            self.layers = layers
            self.created = created
        }
    }

    package var layers: [Layer]
    package var records: [Record]

    package init(layers: [Layer] = [], records: [Record] = []) {
        self.layers = layers
        self.records = records
    }

    /// The layers of a chain by index, the lowest first.
    package func chain(to layer: Int) -> [Int] {
        var indices: [Int] = []
        var next: Int? = layer
        while let index = next, indices.count < Self.chainMax {
            indices.append(index)
            next = layers[index].parent
        }
        return indices.reversed()
    }
}
