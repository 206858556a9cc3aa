internal import Foundation
internal import OCI

/// An index, manifest or config that is not yet decoded.
struct ImageDocument {
    /// The fields that distinguish an index from a manifest.
    private struct DocumentKind: Decodable {
        var schemaVersion: Int?
        var mediaType: String?
        var manifests: [Element]?
        var layers: [Element]?
        var config: Element?
        struct Element: Decodable {}
    }

    static let indexTypes = [MediaType.ociIndex, MediaType.dockerIndex]
    /// The media types of indexes and of single manifests.
    static let manifestTypes = indexTypes + [MediaType.ociManifest, MediaType.dockerManifest]

    /// The name of the image, for messages.
    let image: String
    let digest: Digest
    let bytes: [UInt8]

    func malformed(_ why: String) -> ImageError { .malformed(image, digest, why) }

    func decode<Value: Decodable>(_ type: Value.Type) throws -> Value {
        do { return try JSONDecoder().decode(type, from: Data(bytes)) } catch {
            if case DecodingError.dataCorrupted(let context) = error {
                throw malformed("\(type) expected: \(context.debugDescription)")
            }
            throw malformed("\(type) expected: \(error)")
        }
    }

    /// Returns whether the document is an index rather than a manifest.
    ///
    /// Ambiguous documents are rejected, because two tools could read them as different images.
    func isIndex() throws -> Bool {
        let kind = try decode(DocumentKind.self)
        let isIndex = kind.manifests != nil
        if let version = kind.schemaVersion, version != 2 {
            throw malformed(
                "schema version \(version), which is not supported; push the image again with a current tool")
        }
        guard isIndex != (kind.layers != nil || kind.config != nil) else {
            throw malformed(isIndex ? "both an index and a manifest" : "neither an index nor a manifest")
        }
        if let type = kind.mediaType, Self.manifestTypes.contains(type), Self.indexTypes.contains(type) != isIndex {
            throw malformed("its media type \(type) does not match its content")
        }
        return isIndex
    }

    func index() throws -> ImageIndex {
        guard try isIndex() else { throw malformed("a manifest is listed as an index") }
        return try decode(ImageIndex.self)
    }
}
