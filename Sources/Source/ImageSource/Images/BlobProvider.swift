package import OCI
package import Registry

/// A source of an image's blobs: a registry, a remote cache or the client's content store.
package protocol BlobProvider: Sendable {
    /// The name of the image or layout, for messages.
    var name: String { get }
    /// The annotations for layers from this provider, which tell an export where to fetch their blobs again.
    var layerAnnotations: [String: String] { get }
    /// Whether content may have come from another host, with credentials for that host; it then proves no access.
    var hasUsedForeignCredentials: Bool { get }
    /// Returns the repository that has sent all of a blob that was just read; see `Repository.sender(of:)`.
    func sender(of blob: Digest) -> String?
    /// Reads a complete manifest, index or config.
    func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8]
    /// Streams a blob in order.
    ///
    /// The caller verifies the digest.
    ///
    /// - Throws: `BlobRestart` if the bytes so far are corrupt and another attempt may succeed.
    func read(_ descriptor: Descriptor, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void) async throws
}

extension BlobProvider {
    package var layerAnnotations: [String: String] { [:] }
    package var hasUsedForeignCredentials: Bool { false }
    package func sender(of blob: Digest) -> String? { nil }
}

/// The blobs of a registry repository.
package struct RegistryBlobs: BlobProvider {
    private let repository: Repository

    package init(_ repository: Repository) { self.repository = repository }

    package var name: String { repository.reference.description }
    package var hasUsedForeignCredentials: Bool { repository.hasUsedForeignCredentials }
    package func sender(of blob: Digest) -> String? { repository.sender(of: blob) }

    package var layerAnnotations: [String: String] {
        [BlobOrigin.annotationPrefix + repository.reference.host: repository.reference.repository]
    }

    package func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] {
        if ImageDocument.manifestTypes.contains(descriptor.mediaType) {
            return try await repository.manifest(descriptor.digest).bytes
        }
        return try await repository.readBlob(descriptor, bytesMax: bytesMax)
    }

    package func read(
        _ descriptor: Descriptor, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void
    ) async throws {
        try await repository.download(descriptor, piece)
    }
}
