package import ClusterModel
package import Interfaces
package import OCI
internal import Synchronization

/// Images of OCI layouts (`oci-layout://`): lent by the client's session, or in a directory of this node.
package final class OCILayoutSource: Sendable {
    private let loader: ImageLoader

    package init(loader: ImageLoader) { self.loader = loader }

    /// Makes sure that the provider has the image's root document: what is here already is for those who have it.
    package func verifyAccess(_ digest: Digest, in provider: any BlobProvider) async throws {
        let bytes = try await provider.document(ImageLoader.root(digest), bytesMax: ImageLoader.documentBytesMax)
        guard Digest.of(bytes) == digest else { throw ImageError.missing(provider.name, digest) }
    }

    /// Brings one blob from the provider, also when it is here: it is for those who have it.
    package func receive(
        _ digest: Digest, from blobs: SessionBlobs, progress: @escaping OperationContext.Progress
    ) async throws {
        try await loader.receive(try await blobs.descriptor(of: digest), from: blobs, progress: progress)
    }

    /// The config of the image with that digest, for `platform`.
    package func resolve(
        _ digest: Digest, platform: Platform, in provider: any BlobProvider
    ) async throws -> ResolvedImage {
        ResolvedImage(digest: digest, config: try await loader.load(ImageLoader.root(digest), for: platform, from: provider).config)
    }

    /// The tree of the image with that digest.
    package func fetch(
        _ digest: Digest, platform: Platform, attributes: ImageAttributes = ImageAttributes(),
        in provider: any BlobProvider, blobFetcher: BlobFetcher? = nil,
        progress: @escaping OperationContext.Progress = { _ in }
    ) async throws -> LayerChain {
        try attributes.check(digest, of: provider.name)
        let loaded = try await loader.load(ImageLoader.root(digest), for: platform, from: provider)
        return try await loader.layers(
            of: loaded, limit: attributes.layerLimit, from: provider, blobFetcher: blobFetcher, progress: progress)
    }

    /// Fetches again the blobs of a tree that were collected while its layers stayed, as far as the provider has them.
    ///
    /// No registry has them, so an export would pack these layers anew, and the image would get another digest.
    package func restoreBlobs(
        of chain: LayerChain, from provider: any BlobProvider, progress: @escaping OperationContext.Progress
    ) async {
        for blob in chain.layers.compactMap(\.blob) {
            try? await loader.fetch(blob, from: provider, blobFetcher: nil, progress: progress)
        }
    }
}

/// The blobs that a client lends over its session (`oci:STOREID`).
package struct SessionBlobs: BlobProvider {
    package let name: String
    private let store: any SessionContentStore

    package init(_ store: any SessionContentStore, name: String) {
        self.store = store
        self.name = name
    }

    package var layerAnnotations: [String: String] { [:] }

    func descriptor(of digest: Digest) async throws -> Descriptor {
        guard let size = try await store.size(of: digest) else { throw ImageError.missing(name, digest) }
        return Descriptor(mediaType: "application/octet-stream", digest: digest, size: size)
    }

    package func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] {
        let collected = Mutex<[UInt8]>([])
        do {
            try await store.read(descriptor.digest, from: 0) { piece in
                try collected.withLock { bytes in
                    guard bytes.count + piece.count <= bytesMax else {
                        throw ImageError.malformed(name, descriptor.digest, "the client sent more bytes than it announced")
                    }
                    bytes += piece
                }
            }
        } catch {
            // The size only explains a failure: asked first, it would cost each document a round trip to the client.
            let size = try await self.descriptor(of: descriptor.digest).size
            guard size > Int64(bytesMax) else { throw error }
            throw ImageError.malformed(
                name, descriptor.digest, "\(size) bytes, more than the \(bytesMax) of a document")
        }
        return collected.withLock { $0 }
    }

    package func read(
        _ descriptor: Descriptor, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void
    ) async throws {
        try await store.read(descriptor.digest, from: 0, piece)
    }
}
