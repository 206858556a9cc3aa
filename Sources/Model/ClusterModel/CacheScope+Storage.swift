package import OCI

extension CacheScope {
    /// Returns the key under which this scope keeps a cache mount, context, download or repository.
    ///
    /// The root uses `key` itself. Clients choose what such a key hashes, but that text starts with a URL or a digest,
    /// or contains a NUL or a newline. This text does not, so no root key equals a key of another scope.
    package func storageKey(_ key: Digest) -> Digest { isRoot ? key : Digest.of("scope \(path) \(key.hex)".utf8) }
}
