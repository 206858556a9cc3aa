internal import OCI

/// Caches without a manifest, whose config describes the layers itself: `s3` and `gha`.
enum AnnotatedCache {
    /// Parses a config and derives the layer descriptors from its annotations.
    static func read(_ json: [UInt8], backend: String) throws -> ImportedCache {
        let config = try CacheConfig(json: json)
        var blobs: [Digest: Descriptor] = [:]
        for layer in config.layers {
            guard let annotations = layer.annotations else {
                throw RemoteCacheError.malformed("cache layer with missing annotations", backend: backend)
            }
            var blob = Descriptor(mediaType: annotations.mediaType, digest: layer.blob, size: annotations.size)
            blob.annotations = [ImportedCache.diffIDAnnotation: annotations.diffID.description]
            if let created = annotations.created {
                blob.annotations?[ImportedCache.createdAnnotation] = CacheTime.text(created)
            }
            blobs[layer.blob] = blob
        }
        return ImportedCache(config: config, blobs: blobs)
    }

    /// Encodes a config with its layers annotated from `blobs`.
    static func text(of config: CacheConfig, blobs: [Digest: Descriptor]) throws -> [UInt8] {
        var config = config
        for index in config.layers.indices {
            let digest = config.layers[index].blob
            guard let blob = blobs[digest] else {
                throw RemoteCacheError.missingDescriptor(digest, "the cache has no descriptor for it")
            }
            guard let diffID = blob.diffID else {
                throw RemoteCacheError.missingDescriptor(digest, "invalid descriptor without uncompressed annotation")
            }
            config.layers[index].annotations = CacheConfig.Annotations(
                mediaType: blob.mediaType, diffID: diffID, size: blob.size, created: blob.created)
        }
        return config.json
    }
}
