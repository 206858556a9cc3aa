package import OCI

/// Blobs that the client lends or takes (containerd's content service in the session).
package protocol SessionContentStore: Sendable {
    /// Length in bytes of the blob; nil when the client does not have it.
    func size(of digest: Digest) async throws -> Int64?
    /// Reads the blob in order from `offset`, in pieces. The caller verifies the digest.
    func read(
        _ digest: Digest, from offset: Int64, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void
    ) async throws
    /// Writes one blob whole; a blob that the client already has is a success.
    func write(
        _ digest: Digest, size: Int64, name: String, _ body: @escaping @Sendable (any ByteSink) async throws -> Void
    ) async throws
}
