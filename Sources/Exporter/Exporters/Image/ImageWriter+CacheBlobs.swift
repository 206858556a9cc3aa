package import ClusterModel
package import ContentStore
package import HTTP
package import ImageSource
package import OCI

/// Layer blobs without an image, for remote caches.
extension ImageWriter {
    /// A layer's blob, with the registries that have it.
    package struct Blob: Sendable {
        package let descriptor: Descriptor
        /// Digest of the uncompressed bytes.
        package let diffID: Digest
        package let origins: [BlobOrigin]
        /// The layer's creation time in RFC 3339 format; nil if only the files of a lazy layer have it.
        package let created: String?
    }

    /// Returns the blobs of a chain, lowest first.
    ///
    /// Layers of pulled images keep their original blobs, which need not be on this node. With `isForced`, they are
    /// recompressed if their compression differs.
    package func blobs(
        of chain: LayerChain, compression: LayerCompression, isForced: Bool
    ) async throws -> [Blob] {
        let packer = LayerPacker(loader: loader, compression: compression, isForced: isForced, usesOCITypes: true)
        return try await packer.pack(chain, epoch: nil, base: [])
    }

    /// Opens a blob, and fetches it first if it is missing.
    package func source(of blob: Blob) async throws -> HTTPBody {
        try await require(blob.descriptor, origins: blob.origins)
        return try storedSource(of: blob.descriptor.digest)
    }

    func storedSource(of digest: Digest) throws -> HTTPBody {
        let reader = try content.reader(of: digest)
        return HTTPBody(size: reader.size) { offset, count in try reader.bytes(at: offset, count: count) }
    }
}
