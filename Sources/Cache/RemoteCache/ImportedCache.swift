package import OCI

/// A cache that was read from a backend: its config and the blobs that the backend has.
package struct ImportedCache: Sendable, Hashable {
    /// The annotation with a layer's uncompressed digest.
    package static let diffIDAnnotation = "containerd.io/uncompressed"
    /// The annotation with a layer's creation time.
    package static let createdAnnotation = "buildkit/createdat"

    package var config: CacheConfig
    /// The blobs by digest, annotated with diff ID and creation time where known.
    package var blobs: [Digest: Descriptor]

    /// Returns a record's results, newest first, each with its layers (lowest first) and creation time.
    ///
    /// Results with a blob that the backend lacks are omitted.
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
    /// The layer's uncompressed digest, from its annotation.
    package var diffID: Digest? { annotations?[ImportedCache.diffIDAnnotation].flatMap { Digest($0) } }

    /// The layer's creation time in nanoseconds since 1970, from its annotation.
    package var created: Int64? { CacheTime.nanoseconds(annotations?[ImportedCache.createdAnnotation]) }
}
