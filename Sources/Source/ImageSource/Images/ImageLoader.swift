internal import Admission
package import ClusterModel
package import ContentStore
package import Interfaces
package import OCI
internal import Registry
package import Snapshots
internal import Tasks

/// Tries to fetch a blob into the content store from another source, such as a peer; returns whether it succeeded.
package typealias FetchBlob = @Sendable (Descriptor) async throws -> Bool

/// Loads the manifests, blobs and layers of images from any provider into this node's stores.
package struct ImageLoader: Sendable {
    /// The maximum number of an image's blobs that are processed concurrently.
    package static let parallelMax = 4
    /// The maximum number of layers in an image; it exceeds the limit of overlayfs.
    static let layersMax = 1000
    static let documentBytesMax = 8 << 20

    package let content: ContentStore
    package let snapshots: SnapshotStore
    package let index: LayerBlobIndex
    var unpacks = ActiveUnpacks()

    package init(content: ContentStore, snapshots: SnapshotStore, index: LayerBlobIndex) {
        self.content = content
        self.snapshots = snapshots
        self.index = index
    }

    /// The manifest and config of an image for one platform.
    struct Loaded: Sendable {
        var manifestDigest: Digest
        var manifest: ImageManifest
        var config: [UInt8]

        /// Returns the lowest `limit` blobs, each with the diff id that the config claims for it.
        func layers(limit: Int?, of name: String) throws -> [(Descriptor, Digest)] {
            let document = ImageDocument(image: name, digest: manifest.config.digest, bytes: config)
            let diffIDs = try document.decode(ImageConfig.self).rootfs.diffIDs
            guard diffIDs.count == manifest.layers.count else {
                throw ImageError.malformed(
                    name, manifestDigest,
                    "\(manifest.layers.count) layers, but \(diffIDs.count) diff ids in the config")
            }
            return Array(zip(manifest.layers, diffIDs).prefix(limit ?? diffIDs.count))
        }
    }

    /// A descriptor for an index or manifest of which only the digest is known; the size is the upper bound.
    static func root(_ digest: Digest) -> Descriptor {
        Descriptor(mediaType: MediaType.ociIndex, digest: digest, size: Int64(documentBytesMax))
    }

    /// Reads the manifest for `platform` and its config, from the content store or else from `provider`.
    func load(
        _ root: Descriptor, for platform: Platform, from provider: any BlobProvider, access: BlobAccess? = nil
    ) async throws -> Loaded {
        func read(_ descriptor: Descriptor) async throws -> ImageDocument {
            let bytes = try await document(descriptor, from: provider, access: access)
            return ImageDocument(image: provider.name, digest: descriptor.digest, bytes: bytes)
        }
        var current = try await read(root)
        if try current.isIndex() {
            let index = try await current.index().flattened(for: platform) { try await read($0).index() }
            guard let chosen = index.manifest(for: platform) else {
                throw ImageError.noPlatform(provider.name, platform, offered: index.platforms)
            }
            current = try await read(chosen)
            guard try !current.isIndex() else {
                throw current.malformed("an index is nested too deeply, or is listed as a manifest")
            }
        }
        let manifest = try current.decode(ImageManifest.self)
        guard manifest.layers.count <= Self.layersMax else {
            throw current.malformed("more than \(Self.layersMax) layers")
        }
        let config = try await document(manifest.config, from: provider, access: access)
        return Loaded(manifestDigest: current.digest, manifest: manifest, config: config)
    }

    /// Reads a document from the content store, fetching it from `provider` first if necessary.
    func document(
        _ descriptor: Descriptor, from provider: any BlobProvider, access: BlobAccess?
    ) async throws -> [UInt8] {
        try await access?.require(document: descriptor)
        if try await content.hasIntact(descriptor.digest) {
            let bytes = try content.read(descriptor.digest, maximum: Int64(Self.documentBytesMax))
            try DocumentMemory.add(bytes.count)
            return bytes
        }
        let bytes = try await provider.document(descriptor, bytesMax: Self.documentBytesMax)
        try content.put(bytes, expected: descriptor.digest)
        return bytes
    }

    /// Unpacks a list of blobs as a chain of layers, lowest first, reusing those that exist.
    ///
    /// Each blob is paired with its diff id, which is verified only if the layer is new. A build must pass
    /// `BlobAccess` first. `blobFetcher` is tried for each blob before the provider.
    package func layers(
        _ wanted: [(Descriptor, Digest)], from provider: any BlobProvider, blobFetcher: FetchBlob? = nil,
        progress: @escaping OperationContext.Progress
    ) async throws -> LayerChain {
        try Self.checkTypes(of: wanted, in: provider.name)
        let pull = LayerPull(wanted, into: self, progress: progress) {
            try await fetch($0, from: provider, blobFetcher: blobFetcher, progress: progress)
        }
        var layers = try await pull.run()
        for index in layers.indices { layers[index].blob = named(wanted[index].0, by: provider) }
        return LayerChain(layers)
    }

    /// Describes layers without fetching them.
    package func lazyLayers(_ wanted: [(Descriptor, Digest)], from provider: any BlobProvider) throws -> LayerChain {
        try Self.checkTypes(of: wanted, in: provider.name)
        return LayerChain(wanted.map { LayerDescriptor(lazy: named($0, by: provider), diffID: $1) })
    }

    static func checkTypes(of layers: [(Descriptor, Digest)], in image: String) throws {
        for (blob, _) in layers where LayerCompression.algorithm(ofMediaType: blob.mediaType) == nil {
            throw ImageError.malformed(
                image, blob.digest, "a layer of type \(blob.mediaType); only tar layers are supported")
        }
    }

    /// Returns the blobs that `layers` would have to fetch.
    package func missing(_ wanted: [(Descriptor, Digest)]) -> [Descriptor] {
        zip(wanted, Digest.chainIDs(wanted.map(\.1))).filter { layer, chainID in
            known(chainID: chainID, diffID: layer.1) == nil && !content.contains(layer.0.digest)
        }.map(\.0.0)
    }

    /// Returns the layer that was unpacked for a chain id, if it still exists.
    ///
    /// The diff id must match too. A lowest layer's chain id is its diff id, so a blob that consists of the text which
    /// a chain id hashes would otherwise lead to another image's layer.
    func known(chainID: Digest, diffID: Digest) -> LayerDescriptor? {
        index.layer(forChainID: chainID).flatMap { $0.diffID == diffID && snapshots.contains($0.id) ? $0 : nil }
    }

    private func named(_ blob: Descriptor, by provider: any BlobProvider) -> Descriptor {
        let annotations = provider.layerAnnotations.merging(ForeignLayer.annotations(of: blob)) { own, _ in own }
            .merging(EStargz.annotations(of: blob)) { own, _ in own }
        return Descriptor(
            mediaType: blob.mediaType, digest: blob.digest, size: blob.size,
            annotations: annotations.isEmpty ? nil : annotations)
    }

    /// Fetches a blob into the content store unless it is already there.
    package func fetch(
        _ blob: Descriptor, from provider: any BlobProvider, blobFetcher: FetchBlob?,
        progress: @escaping OperationContext.Progress
    ) async throws {
        let id = blob.digest.description
        if content.contains(blob.digest) { return }
        if let blobFetcher, try await blobFetcher(blob), content.contains(blob.digest) {
            progress(ProgressStatus(id, current: blob.size, total: blob.size, isDone: true))
            return
        }
        try await receive(blob, from: provider, progress: progress)
    }

    /// Downloads a blob from the provider into the content store, even if it is already there.
    func receive(
        _ blob: Descriptor, from provider: any BlobProvider, progress: @escaping OperationContext.Progress
    ) async throws {
        while true {
            do {
                return try await receiveOnce(blob, from: provider, progress: progress)
            } catch is BlobRestart {
                // The loop ends because each restart excludes one source.
                try Task.checkCancellation()
            }
        }
    }

    private func receiveOnce(
        _ blob: Descriptor, from provider: any BlobProvider, progress: @escaping OperationContext.Progress
    ) async throws {
        let id = blob.digest.description
        let writer = try GrowingBlob(blob.digest, in: content, chargedTo: .current)
        defer { writer.abort() }
        progress(ProgressStatus(id, total: blob.size))
        try await provider.read(blob) { bytes in
            guard writer.written + Int64(bytes.count) <= blob.size else {
                throw ImageError.malformed(
                    provider.name, blob.digest, "longer than the \(blob.size) bytes of its descriptor")
            }
            try writer.write(bytes)
            progress(ProgressStatus(id, current: writer.written, total: blob.size))
        }
        try await writer.commit()
        progress(ProgressStatus(id, current: blob.size, total: blob.size, isDone: true))
    }
}
