internal import Admission
package import ClusterModel
package import Interfaces
package import OCI
internal import Synchronization

/// The OCI layout source (`oci-layout://`): images from a content store of the client's session.
package final class OCILayoutSource: Sendable {
    private let loader: ImageLoader

    package init(loader: ImageLoader) { self.loader = loader }

    /// Verifies that the provider has the image's root document; only then may the client use the node's cached copy.
    package func verifyAccess(_ digest: Digest, in provider: any BlobProvider) async throws {
        let bytes = try await provider.document(ImageLoader.root(digest), bytesMax: ImageLoader.documentBytesMax)
        guard Digest.of(bytes) == digest else { throw ImageError.missing(provider.name, digest) }
    }

    /// Verifies that a client of `scope` has supplied all blobs of the image, and requests those that none has.
    package func verifyLayers(
        _ digest: Digest, platform: Platform, attributes: ImageAttributes, in provider: any BlobProvider,
        scope: CacheScope, progress: @escaping OperationContext.Progress
    ) async throws {
        try await BlobAccess(to: provider, repository: nil, in: scope, loader: loader).require(
            image: ImageLoader.root(digest), platform: platform, limit: attributes.layerLimit, from: provider,
            progress: progress)
    }

    /// Downloads a blob from the client even if it is cached, which proves that the client has it.
    package func receive(
        _ digest: Digest, from blobs: SessionBlobs, progress: @escaping OperationContext.Progress
    ) async throws {
        try await loader.receive(try await blobs.descriptor(of: digest), from: blobs, progress: progress)
    }

    /// Returns the config of the image with this digest for `platform`.
    package func resolve(
        _ digest: Digest, platform: Platform, in provider: any BlobProvider, scope: CacheScope
    ) async throws -> ResolvedImage {
        let access = BlobAccess(to: provider, repository: nil, in: scope, loader: loader)
        let image = try await loader.load(ImageLoader.root(digest), for: platform, from: provider, access: access)
        return ResolvedImage(digest: digest, config: image.config)
    }

    /// Unpacks the image with this digest and returns its layers.
    package func fetch(
        _ digest: Digest, platform: Platform, attributes: ImageAttributes = ImageAttributes(),
        in provider: any BlobProvider, scope: CacheScope = .root,
        progress: @escaping OperationContext.Progress = { _ in }
    ) async throws -> LayerChain {
        try attributes.check(digest, of: provider.name)
        let loaded = try await loader.load(ImageLoader.root(digest), for: platform, from: provider)
        return try await BlobAccess(to: provider, repository: nil, in: scope, loader: loader).load(
            loaded.layers(limit: attributes.layerLimit, of: provider.name), progress: progress)
    }

    /// Whether layouts of the root scope have supplied all layers of an image; no layer is downloaded.
    package func hasSupplied(
        _ digest: Digest, platform: Platform, attributes: ImageAttributes, in provider: any BlobProvider
    ) async -> Bool {
        guard let image = try? await loader.load(ImageLoader.root(digest), for: platform, from: provider),
            let layers = try? image.layers(limit: attributes.layerLimit, of: provider.name)
        else { return false }
        return await BlobAccess(to: provider, repository: nil, in: .root, loader: loader).hasSupplied(layers: layers)
    }

    /// Fetches the evicted blobs of a chain's layers again, if the provider has them.
    ///
    /// No registry has these blobs, so an export would otherwise repack the layers and change the image's digest.
    package func restoreBlobs(
        of chain: LayerChain, from provider: any BlobProvider, progress: @escaping OperationContext.Progress
    ) async {
        for blob in chain.layers.compactMap(\.blob) {
            try? await loader.fetch(blob, from: provider, blobFetcher: nil, progress: progress)
        }
    }
}

/// The blobs of a content store in the client's session (`oci:STOREID`).
package struct SessionBlobs: BlobProvider {
    package let name: String
    private let store: any SessionContentStore

    package init(_ store: any SessionContentStore, name: String) {
        self.store = store
        self.name = name
    }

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
                        throw ImageError.malformed(
                            name, descriptor.digest, "the client sent more bytes than it announced")
                    }
                    try DocumentMemory.add(piece.count)
                    bytes += piece
                }
            }
        } catch {
            // The size only explains a failure; requesting it first would add a round trip to every document.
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
