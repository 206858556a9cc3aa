internal import OCI

/// Caches whose config describes its layers itself, as no manifest is beside it: S3 and GitHub's.
enum AnnotatedCache {
    /// The cache of a config that was read.
    static func read(_ json: [UInt8], place: String) throws -> FoundCache {
        let config = try CacheConfig(json: json)
        var blobs: [Digest: Descriptor] = [:]
        for layer in config.layers {
            guard let facts = layer.annotations else {
                throw CacheStoreError.malformed("cache layer with missing annotations", place: place)
            }
            var blob = Descriptor(mediaType: facts.mediaType, digest: layer.blob, size: facts.size)
            blob.annotations = [FoundCache.diffIDAnnotation: facts.diffID.description]
            if let created = facts.created {
                blob.annotations?[FoundCache.createdAnnotation] = CacheTime.text(created)
            }
            blobs[layer.blob] = blob
        }
        return FoundCache(config: config, blobs: blobs)
    }

    /// The config with its layers described.
    static func text(of config: CacheConfig, blobs: [Digest: Descriptor]) throws -> [UInt8] {
        var config = config
        for index in config.layers.indices {
            let digest = config.layers[index].blob
            guard let blob = blobs[digest] else {
                throw CacheStoreError.undescribed(digest, "the cache has no descriptor for it")
            }
            guard let diffID = blob.diffID else {
                throw CacheStoreError.undescribed(digest, "invalid descriptor without uncompressed annotation")
            }
            config.layers[index].annotations = CacheConfig.Annotations(
                mediaType: blob.mediaType, diffID: diffID, size: blob.size, created: blob.created)
        }
        return config.json
    }
}
