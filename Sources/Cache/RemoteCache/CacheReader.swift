package import ImageSource
package import OCI
package import Registry

/// A place that caches are read from: `--cache-from`.
///
/// Its layers are read as those of an image are: it is a `BlobProvider`, which `ImageLoader` takes. Whoever reads
/// a blob verifies its digest.
package protocol CacheReader: BlobProvider {
    /// Everything that the place knows: one cache for each platform or scope, none when there is nothing.
    func caches() async throws -> [ImportedCache]
}

/// A place that a cache is written to: `--cache-to`.
///
/// Blobs first, each by `has` and `write` or by `write` alone, from any node that has the blob: a writer made there of
/// the same `CacheTarget` is as good. Then, once, `finish` at the node that leads the build.
package protocol CacheWriter: Sendable {
    /// Whether the place has the blob, so that nobody has to read it.
    func has(_ blob: Descriptor) async throws -> Bool

    /// Puts a blob there unless it is there; `source` is asked for only when bytes have to be sent.
    func write(_ blob: Descriptor, from source: @escaping @Sendable () async throws -> BlobSource) async throws

    /// Writes the config, which makes the cache visible, and returns what the client's exporter response says of it.
    ///
    /// `blobs` has a descriptor for every layer of the config, with its diff id and time of creation in its annotations
    /// (`FoundCache`).
    func finish(_ config: CacheConfig, blobs: [Digest: Descriptor]) async throws -> [String: String]
}
