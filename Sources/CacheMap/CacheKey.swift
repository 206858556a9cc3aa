package import ClusterModel
package import OCI

/// The digest of an operation and its inputs; every node derives the same one.
package struct CacheKey: Hashable, Sendable, Comparable, Codable {
    package let digest: Digest

    package init(_ digest: Digest) { self.digest = digest }

    /// Returns the key under which a scope stores, announces, claims and invalidates this one.
    ///
    /// For the root scope, that is the key itself.
    package func scoped(_ scope: CacheScope) -> CacheKey {
        guard !scope.isRoot else { return self }
        var hasher = DigestHasher()
        // The input of a derived key starts with its version number, so it never equals this one.
        hasher.update(Array("scope \(scope.path) ".utf8) + digest.bytes)
        return CacheKey(hasher.finish())
    }

    package static func < (left: CacheKey, right: CacheKey) -> Bool { left.digest < right.digest }

    // Encoded as a single JSON string, like the digest.
    package init(from decoder: any Decoder) throws { digest = try Digest(from: decoder) }

    package func encode(to encoder: any Encoder) throws { try digest.encode(to: encoder) }
}

extension CacheKey: CustomStringConvertible {
    package var description: String { digest.description }
}
