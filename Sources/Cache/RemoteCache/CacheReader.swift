package import HTTP
package import ImageSource
package import OCI

/// A backend that imports caches, for `--cache-from`.
///
/// It is a `BlobProvider`, so `ImageLoader` reads its layers like those of an image. The caller verifies the digest of
/// each blob.
package protocol CacheReader: BlobProvider {
    /// Returns the backend's caches, one per platform or scope; empty if it has none.
    func caches() async throws -> [ImportedCache]
}

/// A backend that exports a cache, for `--cache-to`.
///
/// Any node that holds a blob can upload it, through its own writer for the same `CacheTarget`. Calling `has` before
/// `write` is optional. After all blobs, the coordinator calls `finish` once.
package protocol CacheWriter: Sendable {
    /// Returns whether the backend already has the blob.
    func has(_ blob: Descriptor) async throws -> Bool

    /// Uploads a blob unless the backend has it.
    ///
    /// `source` is called only if data must be sent.
    func write(_ blob: Descriptor, from source: @escaping @Sendable () async throws -> HTTPBody) async throws

    /// Writes the config, which publishes the cache, and returns the entries of the client's exporter response.
    ///
    /// `blobs` has a descriptor for every layer of the config, annotated with its diff ID and creation time (see
    /// `ImportedCache`).
    func finish(_ config: CacheConfig, blobs: [Digest: Descriptor]) async throws -> [String: String]
}
