package import OCI

/// The digest of an operation and its inputs; every node derives the same one.
package struct CacheKey: Hashable, Sendable, Comparable, Codable {
    package let digest: Digest

    package init(_ digest: Digest) { self.digest = digest }

    package static func < (left: CacheKey, right: CacheKey) -> Bool { left.digest < right.digest }

    // Encoded as a single JSON string, like the digest.
    package init(from decoder: any Decoder) throws { digest = try Digest(from: decoder) }

    package func encode(to encoder: any Encoder) throws { try digest.encode(to: encoder) }
}

extension CacheKey: CustomStringConvertible {
    package var description: String { digest.description }
}
