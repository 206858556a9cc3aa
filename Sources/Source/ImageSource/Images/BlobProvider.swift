package import OCI
package import Registry

/// Where the blobs of one image come from: a registry, the client's content store or a directory.
package protocol BlobProvider: Sendable {
    /// For messages: the image, or the layout.
    var name: String { get }
    /// Annotations for the layers that come from here, so that an export knows where their blobs can be had again.
    var layerAnnotations: [String: String] { get }
    /// A manifest, index or config whole.
    func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8]
    /// A blob in pieces, in order. The caller verifies the digest.
    ///
    /// - Throws: `BlobRestart` when the pieces so far are worth nothing, and another try may give the right ones.
    func read(_ descriptor: Descriptor, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void) async throws
}

/// The blobs of a registry's repository.
package struct RegistryBlobs: BlobProvider {
    private let repository: Repository

    package init(_ repository: Repository) { self.repository = repository }

    package var name: String { repository.reference.description }

    package var layerAnnotations: [String: String] {
        [BlobOrigin.annotationPrefix + repository.reference.host: repository.reference.repository]
    }

    package func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] {
        if ImageLoader.isManifest(descriptor.mediaType) {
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
