package import ImageSource
package import ClusterModel
package import ContentStore
package import OCI
package import Registry

/// Layers as blobs without an image, for caches.
extension ImageWriter {
    /// A layer's blob and where it can be had.
    package struct Blob: Sendable {
        package let descriptor: Descriptor
        /// Digest of the uncompressed bytes.
        package let diffID: Digest
        /// RFC 3339 time at which the layer was made.
        package let created: String
        fileprivate let origins: [BlobOrigin]
    }

    /// The blobs of a tree, the lowest first; those of images keep their registry's bytes, which need not be here.
    ///
    /// With `isForced` those of images are packed anew when their compression is another.
    package func blobs(
        of chain: LayerChain, compression: LayerCompression, isForced: Bool
    ) async throws -> [Blob] {
        let packer = LayerPacker(
            loader: loader, compression: compression, isForced: isForced,
            usesOCITypes: true)
        return try await packer.pack(chain, epoch: nil, base: []).map {
            Blob(descriptor: $0.blob, diffID: $0.diffID, created: $0.created, origins: $0.origins)
        }
    }

    /// The bytes of a blob, fetched if they are not here.
    package func source(of blob: Blob) async throws -> BlobSource {
        try await require(blob.descriptor, origins: blob.origins)
        return try storedSource(of: blob.descriptor.digest)
    }

    /// The bytes of a blob that `provider` has, by way of this node's disk.
    package func source(of blob: Descriptor, from provider: any BlobProvider) async throws -> BlobSource {
        if try await !content.hasIntact(blob.digest) {
            try await loader.fetch(blob, from: provider, blobFetcher: blobFetcher, progress: progress)
        }
        return try storedSource(of: blob.digest)
    }

    func storedSource(of digest: Digest) throws -> BlobSource {
        let reader = try content.reader(of: digest)
        return BlobSource(size: reader.size) { offset, count in try reader.bytes(at: offset, count: count) }
    }
}
