package import ClusterModel
package import ContentStore
internal import Foundation
package import Interfaces
package import OCI
internal import Registry
package import Snapshots
internal import Tasks
internal import Telemetry

/// Tries to fetch a blob into the content store from another source, such as a peer; returns whether it succeeded.
package typealias BlobFetcher = @Sendable (Descriptor) async throws -> Bool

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
    }

    /// A descriptor for an index or manifest of which only the digest is known; the size is the upper bound.
    static func root(_ digest: Digest) -> Descriptor {
        Descriptor(mediaType: MediaType.ociIndex, digest: digest, size: Int64(documentBytesMax))
    }

    static func isManifest(_ mediaType: String) -> Bool { isIndex(mediaType) || isSingleManifest(mediaType) }

    private static func isIndex(_ type: String) -> Bool { type == MediaType.ociIndex || type == MediaType.dockerIndex }

    private static func isSingleManifest(_ type: String) -> Bool {
        type == MediaType.ociManifest || type == MediaType.dockerManifest
    }

    /// Reads the manifest for `platform` and its config, from the content store or else from `provider`.
    func load(_ root: Descriptor, for platform: Platform, from provider: any BlobProvider) async throws -> Loaded {
        var descriptor = root
        var bytes = try await document(descriptor, from: provider)
        if try Self.isIndex(bytes, descriptor, provider) {
            let index = try await Self.decodeIndex(bytes, descriptor, provider).flattened(for: platform) { nested in
                try Self.decodeIndex(await document(nested, from: provider), nested, provider)
            }
            guard let chosen = index.manifest(for: platform) else {
                throw ImageError.noPlatform(provider.name, platform, offered: index.platforms)
            }
            descriptor = chosen
            bytes = try await document(descriptor, from: provider)
            guard try !Self.isIndex(bytes, descriptor, provider) else {
                throw ImageError.malformed(
                    provider.name, descriptor.digest, "an index is nested too deeply, or is listed as a manifest")
            }
        }
        let manifest = try Self.decode(ImageManifest.self, bytes, descriptor, provider)
        try Self.checkSizes([manifest.config] + manifest.layers, in: descriptor, provider)
        guard manifest.layers.count <= Self.layersMax else {
            throw ImageError.malformed(provider.name, descriptor.digest, "more than \(Self.layersMax) layers")
        }
        let config = try await document(manifest.config, from: provider)
        return Loaded(manifestDigest: descriptor.digest, manifest: manifest, config: config)
    }

    private static func decodeIndex(
        _ bytes: [UInt8], _ descriptor: Descriptor, _ provider: any BlobProvider
    ) throws -> ImageIndex {
        guard try isIndex(bytes, descriptor, provider) else {
            throw ImageError.malformed(provider.name, descriptor.digest, "a manifest is listed as an index")
        }
        let index = try decode(ImageIndex.self, bytes, descriptor, provider)
        try checkSizes(index.manifests, in: descriptor, provider)
        return index
    }

    /// The fields that distinguish an index from a manifest.
    private struct DocumentKind: Decodable {
        var schemaVersion: Int?
        var mediaType: String?
        var manifests: [Element]?
        var layers: [Element]?
        var config: Element?
        struct Element: Decodable {}
    }

    /// Returns whether a document is an index rather than a manifest.
    ///
    /// Ambiguous documents are rejected, because two tools could read them as different images.
    private static func isIndex(
        _ bytes: [UInt8], _ descriptor: Descriptor, _ provider: any BlobProvider
    ) throws -> Bool {
        let kind = try decode(DocumentKind.self, bytes, descriptor, provider)
        let isIndex = kind.manifests != nil
        let hasParts = kind.layers != nil || kind.config != nil
        let problem: String? =
            if let version = kind.schemaVersion, version != 2 {
                "schema version \(version), which is not supported; push the image again with a current tool"
            } else if isIndex == hasParts {
                isIndex ? "both an index and a manifest" : "neither an index nor a manifest"
            } else if let type = kind.mediaType, isManifest(type), Self.isIndex(type) != isIndex {
                "its media type \(type) does not match its content"
            } else {
                nil
            }
        if let problem { throw ImageError.malformed(provider.name, descriptor.digest, problem) }
        return isIndex
    }

    private static func checkSizes(
        _ parts: [Descriptor], in document: Descriptor, _ provider: any BlobProvider
    ) throws {
        for part in parts where part.size < 0 {
            throw ImageError.malformed(
                provider.name, document.digest, "a size of \(part.size) bytes for \(part.digest)")
        }
    }

    private static func decode<Value: Decodable>(
        _ type: Value.Type, _ bytes: [UInt8], _ descriptor: Descriptor, _ provider: any BlobProvider
    ) throws -> Value {
        do {
            return try JSONDecoder().decode(type, from: Data(bytes))
        } catch {
            throw ImageError.malformed(provider.name, descriptor.digest, "\(type) expected: \(error)")
        }
    }

    /// Reads a document from the content store, fetching it from `provider` first if necessary.
    func document(_ descriptor: Descriptor, from provider: any BlobProvider) async throws -> [UInt8] {
        if try await content.hasIntact(descriptor.digest) {
            return try content.read(descriptor.digest, maximum: Int64(Self.documentBytesMax))
        }
        let bytes = try await provider.document(descriptor, bytesMax: Self.documentBytesMax)
        try content.put(bytes, expected: descriptor.digest)
        return bytes
    }

    /// Unpacks the image's missing layers and returns all of them, lowest first.
    ///
    /// `blobFetcher` is tried for each blob before the provider.
    func layers(
        of image: Loaded, limit: Int?, from provider: any BlobProvider, blobFetcher: BlobFetcher?,
        progress: @escaping OperationContext.Progress
    ) async throws -> LayerChain {
        let config = try Self.decode(ImageConfig.self, image.config, image.manifest.config, provider)
        let diffIDs = config.rootfs.diffIDs
        guard diffIDs.count == image.manifest.layers.count else {
            throw ImageError.malformed(
                provider.name, image.manifestDigest,
                "\(image.manifest.layers.count) layers, but \(diffIDs.count) diff ids in the config")
        }
        return try await layers(
            Array(zip(image.manifest.layers, diffIDs).prefix(limit ?? diffIDs.count)), from: provider,
            blobFetcher: blobFetcher, progress: progress)
    }

    /// Unpacks a list of blobs as a chain of layers, lowest first, reusing those that exist.
    ///
    /// Each blob is paired with its diff id, which is verified.
    package func layers(
        _ wanted: [(Descriptor, Digest)], from provider: any BlobProvider, blobFetcher: BlobFetcher? = nil,
        progress: @escaping OperationContext.Progress
    ) async throws -> LayerChain {
        try Self.check(wanted.map(\.0), provider)
        let chainIDs = Self.chainIDs(wanted.map(\.1))
        // Pin the existing layers until the chain is complete: garbage collection may run at any time.
        let found = chainIDs.map(pinned)
        var held = found.compactMap { $0?.id }
        defer { snapshots.unpin(held) }
        let missing = zip(wanted, found).filter { $1 == nil }.map(\.0.0)
        var seen: Set<Digest> = []
        _ = try await missing.filter { seen.insert($0.digest).inserted }.concurrentMap(limit: Self.parallelMax) {
            try await fetch($0, from: provider, blobFetcher: blobFetcher, progress: progress)
        }
        var chain = LayerChain.scratch
        for (index, (blob, diffID)) in wanted.enumerated() {
            var layer: LayerDescriptor
            // Another build may have unpacked it meanwhile.
            if let known = found[index] {
                layer = known
            } else if let known = pinned(chainID: chainIDs[index]) {
                held.append(known.id)
                layer = known
            } else {
                layer = try await unpack(blob, diffID, over: chain, progress: progress) {
                    try await fetch(blob, from: provider, blobFetcher: blobFetcher, progress: progress)
                }
                try snapshots.pin([layer.id])
                held.append(layer.id)
                try self.index.record(layer, forChainID: chainIDs[index])
            }
            layer.blob = named(blob, by: provider)
            chain = chain.appending(layer)
        }
        return chain
    }

    /// Returns the blobs that `layers` would have to fetch.
    package func missing(_ wanted: [(Descriptor, Digest)]) -> [Descriptor] {
        zip(wanted.map(\.0), Self.chainIDs(wanted.map(\.1))).filter { blob, chainID in
            known(chainID: chainID) == nil && !content.contains(blob.digest)
        }.map(\.0)
    }

    /// Computes the chain id of each layer (OCI image-spec, "Layer ChainID").
    static func chainIDs(_ diffIDs: [Digest]) -> [Digest] {
        var result: [Digest] = []
        for diffID in diffIDs {
            result.append(result.last.map { Digest.of("\($0) \(diffID)".utf8) } ?? diffID)
        }
        return result
    }

    private static func check(_ layers: [Descriptor], _ provider: any BlobProvider) throws {
        for blob in layers where LayerCompression.algorithm(ofMediaType: blob.mediaType) == nil {
            throw ImageError.malformed(
                provider.name, blob.digest, "a layer of type \(blob.mediaType); only tar layers are supported")
        }
    }

    /// Returns the layer that was unpacked for a chain id, if it still exists.
    private func known(chainID: Digest) -> LayerDescriptor? {
        index.layer(forChainID: chainID).flatMap { snapshots.contains($0.id) ? $0 : nil }
    }

    /// Like `known`, but pins the layer; the caller must unpin it.
    private func pinned(chainID: Digest) -> LayerDescriptor? {
        guard let layer = known(chainID: chainID), (try? snapshots.pin([layer.id])) != nil else { return nil }
        return layer
    }

    /// Unpacks a stored blob into a layer.
    ///
    /// A blob that is damaged on disk is deleted and fetched again, once.
    private func unpack(
        _ blob: Descriptor, _ diffID: Digest, over chain: LayerChain,
        progress: @escaping OperationContext.Progress, fetch: () async throws -> Void
    ) async throws -> LayerDescriptor {
        let id = "extracting \(blob.digest)"
        progress(ProgressStatus(id, action: "extracting"))
        let span = Span.begin("extract", ["digest": "\(blob.digest)"])
        defer { span?.end() }
        let reader = try content.reader(of: blob.digest)
        let layer: LayerDescriptor
        do {
            layer = try await LayerArchives(of: snapshots).importLayer(tar: reader, over: chain, diffID: diffID)
        } catch {
            try Task.checkCancellation()
            guard try await !content.hasIntact(blob.digest) else { throw error }
            try await fetch()
            let fresh = try content.reader(of: blob.digest)
            layer = try await LayerArchives(of: snapshots).importLayer(tar: fresh, over: chain, diffID: diffID)
        }
        progress(ProgressStatus(id, action: "extracting", isDone: true))
        return layer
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
        _ blob: Descriptor, from provider: any BlobProvider, blobFetcher: BlobFetcher?,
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
        let writer = try content.ingest()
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
        try writer.commit(expected: blob.digest)
        progress(ProgressStatus(id, current: blob.size, total: blob.size, isDone: true))
    }
}
