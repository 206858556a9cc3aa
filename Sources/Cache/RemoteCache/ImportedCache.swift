package import OCI

/// A cache as it was found at one place: its keys, and the blobs that the place has.
package struct ImportedCache: Sendable, Hashable {
    /// Annotation with a layer's digest when uncompressed.
    package static let diffIDAnnotation = "containerd.io/uncompressed"
    /// Annotation with the time at which a layer was made.
    package static let createdAnnotation = "buildkit/createdat"

    package var config: CacheConfig
    /// By digest; their annotations name the diff id and the time of creation where those are known.
    package var blobs: [Digest: Descriptor]

    package init(config: CacheConfig, blobs: [Digest: Descriptor]) {
        self.config = config
        self.blobs = blobs
    }

    /// The layers of a record's results, the lowest first, with the time of creation; the newest result comes first.
    ///
    /// A result that has a blob which the place does not have is left out.
    package func results(ofRecord index: Int) -> [(layers: [Descriptor], created: Int64?)] {
        let record = config.records[index]
        let all =
            record.results.map { (config.chain(to: $0.layer), $0.created) }
            + record.chains.map { ($0.layers, $0.created) }
        return all.compactMap { indices, created in
            let layers = indices.compactMap { blobs[config.layers[$0].blob] }
            return layers.count == indices.count ? (layers, created) : nil
        }.sorted { ($0.created ?? .min) > ($1.created ?? .min) }
    }
}

extension Descriptor {
    /// The layer's digest when uncompressed, as its annotation says.
    package var diffID: Digest? { annotations?[ImportedCache.diffIDAnnotation].flatMap { Digest($0) } }

    /// When the layer was made, in nanoseconds since 1970, as its annotation says.
    package var created: Int64? { CacheTime.nanoseconds(annotations?[ImportedCache.createdAnnotation]) }
}
