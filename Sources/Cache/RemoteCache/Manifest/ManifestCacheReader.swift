internal import Foundation
internal import ImageSource
package import OCI

/// Reads a `registry` or `local` cache through its manifest, including the inline caches of an image.
struct ManifestCacheReader: CacheReader {
    /// The maximum number of indexes and manifests read for one cache reference.
    private static let documentsMax = 200
    private static let documentBytesMax = 4 << 20
    /// The maximum size of all documents of one cache reference, which stay in memory during the build.
    private static let totalBytesMax = 32 << 20

    let blobs: any BlobProvider
    /// Resolves the current root manifest.
    let root: @Sendable () async throws -> Descriptor

    var name: String { blobs.name }
    var layerAnnotations: [String: String] { blobs.layerAnnotations }
    var hasUsedForeignCredentials: Bool { blobs.hasUsedForeignCredentials }
    func sender(of blob: Digest) -> String? { blobs.sender(of: blob) }

    func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] {
        let bytes = try await blobs.document(descriptor, bytesMax: bytesMax)
        guard Digest.of(bytes) == descriptor.digest else {
            throw RemoteCacheError.digestMismatch(descriptor.digest, backend: name)
        }
        return bytes
    }

    func read(_ descriptor: Descriptor, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void) async throws {
        try await blobs.read(descriptor, piece)
    }

    /// Returns the caches at and below the root: cache manifests, and the inline caches of images.
    ///
    /// `docker buildx imagetools create` (0.34) wraps a cache manifest in an index when it adds a tag.
    func caches() async throws -> [ImportedCache] {
        let root = try await self.root()
        var total = 0
        func load(_ descriptor: Descriptor, bytesMax: Int = Self.documentBytesMax) async throws -> [UInt8] {
            let bytes = try await document(descriptor, bytesMax: bytesMax)
            total += bytes.count
            guard total <= Self.totalBytesMax else {
                throw RemoteCacheError.malformed("its documents exceed \(Self.totalBytesMax) bytes", backend: name)
            }
            return bytes
        }
        var seen: Set<Digest> = [root.digest]
        var waiting = [try await load(root)]
        var found: [ImportedCache] = []
        while let next = waiting.popLast() {
            let manifest = try CacheManifest(json: next, backend: name)
            if let config = manifest.config {
                found.append(
                    ImportedCache(
                        config: try CacheConfig(json: try await load(config, bytesMax: CacheConfig.bytesMax)),
                        blobs: Dictionary(manifest.blobs.map { ($0.digest, $0) }) { first, _ in first }))
            } else if manifest.images.isEmpty,
                let image = try? JSONDecoder().decode(ImageManifest.self, from: Data(next)),
                !image.layers.isEmpty
            {
                let config = try await load(image.config, bytesMax: CacheConfig.bytesMax)
                if let cache = try InlineCache.read(config, layers: image.layers) { found.append(cache) }
            }
            for image in manifest.images where seen.insert(image.digest).inserted {
                guard seen.count <= Self.documentsMax else {
                    throw RemoteCacheError.malformed("it has more than \(Self.documentsMax) images", backend: name)
                }
                waiting.append(try await load(image))
            }
        }
        return found
    }
}

/// The cache stored in an image config under `moby.buildkit.cache.v0`.
package enum InlineCache {
    private struct Config: Decodable {
        var rootfs: ImageConfig.RootFilesystem?
        var history: [ImageConfig.History]?
        /// Encoded as base64.
        var records: Data?

        enum CodingKeys: String, CodingKey {
            case rootfs, history
            case records = "moby.buildkit.cache.v0"
        }
    }

    /// Returns the inline cache of an image, or nil if it has none.
    ///
    /// `layers` are lowest first.
    package static func read(_ config: [UInt8], layers: [Descriptor]) throws(CacheConfigError) -> ImportedCache? {
        // The config of an attestation manifest is not always an image config.
        guard let image = try? JSONDecoder().decode(Config.self, from: Data(config)), let records = image.records,
            let diffIDs = image.rootfs?.diffIDs, diffIDs.count == layers.count
        else { return nil }
        let times = (image.history ?? []).filter { $0.emptyLayer != true }.map(\.created)
        var blobs: [Digest: Descriptor] = [:]
        for (index, layer) in layers.enumerated() {
            var layer = layer
            layer.annotations = layer.annotations ?? [:]
            layer.annotations?[ImportedCache.diffIDAnnotation] = diffIDs[index].description
            if times.indices.contains(index), let time = times[index] {
                layer.annotations?[ImportedCache.createdAnnotation] = time
            }
            blobs[layer.digest] = layer
        }
        return ImportedCache(
            config: try CacheConfig(inlineRecords: [UInt8](records), layers: layers.map(\.digest)), blobs: blobs)
    }
}
