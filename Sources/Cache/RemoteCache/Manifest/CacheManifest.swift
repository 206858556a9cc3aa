internal import ContentStore
internal import Foundation
internal import ImageSource
internal import OCI

/// The document that lists a cache's blobs: an image manifest with the cache config, or an index of blobs.
struct CacheManifest {
    /// The cache's config; nil when the document belongs to an image.
    var config: Descriptor?
    var blobs: [Descriptor]
    /// The images of an index; empty for a manifest.
    var images: [Descriptor]

    private struct Document: Decodable {
        var manifests: [Descriptor]?
        var config: Descriptor?
        var layers: [Descriptor]?
    }

    /// Parses a manifest or an index.
    ///
    /// The kind is inferred, because the media type is often unknown.
    init(json: [UInt8], backend: String) throws(RemoteCacheError) {
        guard let document = try? JSONDecoder().decode(Document.self, from: Data(json)),
            document.manifests != nil || document.config != nil
        else { throw .malformed("unsupported or uninferrable manifest type", backend: backend) }
        if let entries = document.manifests {
            config = entries.first { $0.mediaType == CacheConfig.mediaType }
            blobs = entries.filter { $0.mediaType != CacheConfig.mediaType }
            images = config == nil ? entries : []
        } else {
            config = document.config.flatMap { $0.mediaType == CacheConfig.mediaType ? $0 : nil }
            blobs = document.layers ?? []
            images = []
        }
    }

    /// A document to upload, with its descriptor.
    struct EncodedDocument {
        var descriptor: Descriptor
        var bytes: [UInt8]

        init(_ bytes: [UInt8], mediaType: String) {
            self.bytes = bytes
            descriptor = Descriptor(mediaType: mediaType, digest: Digest.of(bytes), size: Int64(bytes.count))
        }

        /// The exporter response for a manifest.
        ///
        /// For a `local` cache, the client writes `index.json` from it.
        var response: [String: String] {
            get throws { ["cache.manifest": String(decoding: try CacheManifest.text(descriptor), as: UTF8.self)] }
        }
    }

    /// Encodes the config and the manifest of a cache whose blobs are uploaded.
    static func documents(
        _ config: CacheConfig, blobs: [Digest: Descriptor], layout: CacheTarget.Layout
    ) throws -> (config: EncodedDocument, manifest: EncodedDocument) {
        let layers = try config.layers.map { layer in
            guard let blob = blobs[layer.blob] else {
                throw RemoteCacheError.missingDescriptor(layer.blob, "the cache has no descriptor for it")
            }
            return entry(blob, oci: layout.usesOCITypes)
        }
        let written = EncodedDocument(config.json, mediaType: CacheConfig.mediaType)
        if layout.isImageManifest {
            let manifest = ImageManifest(config: written.descriptor, layers: layers)
            return (written, EncodedDocument(try text(manifest), mediaType: MediaType.ociManifest))
        }
        let type = layout.usesOCITypes ? MediaType.ociIndex : MediaType.dockerIndex
        let index = ImageIndex(mediaType: type, manifests: layers + [written.descriptor])
        return (written, EncodedDocument(try text(index), mediaType: type))
    }

    /// Returns a layer's descriptor with an OCI or Docker media type, and without internal annotations.
    private static func entry(_ blob: Descriptor, oci: Bool) -> Descriptor {
        let type = LayerCompression.algorithm(ofMediaType: blob.mediaType).map {
            LayerCompression($0).mediaType(oci: oci)
        }
        var entry = Descriptor(mediaType: type ?? blob.mediaType, digest: blob.digest, size: blob.size)
        let annotations = (blob.annotations ?? [:]).filter { !$0.key.hasPrefix(BlobOrigin.annotationPrefix) }
        entry.annotations = annotations.isEmpty ? nil : annotations
        return entry
    }

    private static func text(_ value: some Encodable) throws -> [UInt8] {
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.sortedKeys, .withoutEscapingSlashes]
        return [UInt8](try encoder.encode(value))
    }
}
