package import OCI

/// The index of a remote cache, which maps cache keys to layers.
///
/// This is BuildKit's format `application/vnd.buildkit.cacheconfig.v0`. Layers and records refer to each other by
/// index. `init(json:)` guarantees that all indices are in range and that there are no cycles.
package struct CacheConfig: Sendable, Hashable {
    package static let mediaType = "application/vnd.buildkit.cacheconfig.v0"

    /// The maximum size of a config in bytes.
    ///
    /// BuildKit reads at most 1 MiB from a registry or directory.
    package static let bytesMax = 8 << 20
    package static let recordsMax = 100_000
    package static let layersMax = 50_000
    /// The maximum number of layers in one result.
    package static let chainMax = 4096
    /// The maximum numbers of layers in the results of one record and of all records.
    ///
    /// A result names only its top layer, so a small config could otherwise expand to gigabytes.
    static let (recordLayersMax, resultLayersMax) = (1 << 16, 1 << 21)

    /// A layer blob and its parent.
    package struct Layer: Sendable, Hashable {
        package var blob: Digest
        /// The index of the parent layer; nil for a base layer.
        package var parent: Int?
        /// Set by the backends without a manifest: `s3` and `gha`.
        package var annotations: Annotations?
    }

    /// The descriptor fields of a layer's blob.
    package struct Annotations: Sendable, Hashable {
        package var mediaType: String
        package var diffID: Digest
        package var size: Int64
        /// Nanoseconds since 1970; nil if unknown.
        package var created: Int64?
    }

    /// One cache key and its results.
    package struct Record: Sendable, Hashable {
        package var digest: Digest
        /// The alternative keys of each input of the operation; any of them may match.
        package var inputs: [[Input]] = []
        package var results: [Result] = []
        /// Results whose layers do not form a parent chain in `layers`.
        package var chains: [Chain] = []
    }

    /// A key of an input.
    package struct Input: Sendable, Hashable {
        /// The selected part of the input; empty for all of it.
        package var selector: String
        /// The index of the key's record.
        package var link: Int

        package init(selector: String = "", link: Int) {
            self.selector = selector
            self.link = link
        }
    }

    /// A snapshot, identified by its top layer.
    package struct Result: Sendable, Hashable {
        package var layer: Int
        /// Nanoseconds since 1970; nil if unknown.
        package var created: Int64?

        package init(layer: Int, created: Int64?) {
            self.layer = layer
            self.created = created
        }
    }

    /// A snapshot, identified by all its layers, lowest first.
    package struct Chain: Sendable, Hashable {
        package var layers: [Int]
        /// Nanoseconds since 1970; nil if unknown.
        package var created: Int64?
    }

    package var layers: [Layer] = []
    package var records: [Record] = []

    /// Returns the indices of a layer's ancestors and of the layer itself, lowest first.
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
