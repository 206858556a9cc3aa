internal import Foundation
internal import ImageSource
package import OCI

/// A cache behind a manifest, in a registry or in a directory of the client's; also the inline caches of an image.
struct ManifestCacheReader: CacheReader {
    /// Documents that are read of one image: its indexes, manifests and configs.
    private static let documentsMax = 200
    private static let documentBytesMax = 4 << 20

    let blobs: any BlobProvider
    /// Finds out which manifest it is now.
    let root: @Sendable () async throws -> Descriptor

    var name: String { blobs.name }
    var layerAnnotations: [String: String] { blobs.layerAnnotations }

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

    /// The caches at and below the root: manifests of caches, and those that the configs of images carry.
    ///
    /// `docker buildx imagetools create` (0.34) puts an index around the manifest of a cache that it gives another tag.
    func caches() async throws -> [ImportedCache] {
        let root = try await self.root()
        var seen: Set<Digest> = [root.digest]
        var waiting = [try await document(root, bytesMax: Self.documentBytesMax)]
        var found: [ImportedCache] = []
        while let next = waiting.popLast() {
            let manifest = try CacheManifest(json: next, backend: name)
            if let config = manifest.config {
                found.append(
                    ImportedCache(
                        config: try CacheConfig(json: try await document(config, bytesMax: CacheConfig.bytesMax)),
                        blobs: Dictionary(manifest.blobs.map { ($0.digest, $0) }) { first, _ in first }))
            } else if manifest.images.isEmpty, let cache = try await inlineCache(next) {
                found.append(cache)
            }
            for image in manifest.images where seen.insert(image.digest).inserted {
                guard seen.count <= Self.documentsMax else {
                    throw RemoteCacheError.malformed("it has more than \(Self.documentsMax) images", backend: name)
                }
                waiting.append(try await document(image, bytesMax: Self.documentBytesMax))
            }
        }
        return found
    }

    private func inlineCache(_ manifest: [UInt8]) async throws -> ImportedCache? {
        guard let image = try? JSONDecoder().decode(ImageManifest.self, from: Data(manifest)), !image.layers.isEmpty
        else { return nil }
        let config = try await document(image.config, bytesMax: CacheConfig.bytesMax)
        return try InlineCache.read(config, layers: image.layers)
    }
}

/// The cache that the config of an image carries in `moby.buildkit.cache.v0`.
package enum InlineCache {
    private struct Config: Decodable {
        struct RootFilesystem: Decodable {
            var diffIDs: [Digest]?

            enum CodingKeys: String, CodingKey { case diffIDs = "diff_ids" }
        }

        struct Step: Decodable {
            var created: String?
            var isEmpty: Bool?

            enum CodingKeys: String, CodingKey {
                case created
                case isEmpty = "empty_layer"
            }
        }

        var rootfs: RootFilesystem?
        var history: [Step]?
        /// Base64 in the text.
        var records: Data?

        enum CodingKeys: String, CodingKey {
            case rootfs, history
            case records = "moby.buildkit.cache.v0"
        }
    }

    /// The cache of an image with that config and those layers, the lowest first; nil when it carries none.
    package static func read(_ config: [UInt8], layers: [Descriptor]) throws(CacheConfigError) -> ImportedCache? {
        // Attestations have configs too, and not always an image's.
        guard let image = try? JSONDecoder().decode(Config.self, from: Data(config)), let records = image.records,
            let diffIDs = image.rootfs?.diffIDs, diffIDs.count == layers.count
        else { return nil }
        let times = (image.history ?? []).filter { $0.isEmpty != true }.map(\.created)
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
