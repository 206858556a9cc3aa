package import OCI

/// What an image reference is now.
package struct ResolvedImage: Sendable, Hashable {
    /// Digest of what the reference names: an index, or a manifest.
    package var digest: Digest
    /// The image config JSON, byte for byte.
    package var config: [UInt8]
    /// Why this may not be what the registry would say now; nil when the registry said it, or the name is a digest.
    package var warning: String?
}

/// The attribute `image.resolvemode`: whether what is known locally may answer.
package enum ImageResolveMode: String, Sendable, Hashable {
    /// Ask the registry for tags; use what is here for digests.
    case standard = "default"
    /// Always ask the registry.
    case pull
    /// Prefer what was resolved here before.
    case local

    /// Reads the attribute; nil and unknown values are the default.
    package init(attribute: String?) { self = attribute.flatMap { Self(rawValue: $0) } ?? .standard }
}

/// Attributes of an image source that change what it gives.
package struct ImageAttributes: Sendable, Hashable {
    /// Keep only the first layers; nil keeps all.
    package var layerLimit: Int?
    /// The digest that the image has to have.
    package var checksum: Digest?

    package init(layerLimit: Int? = nil, checksum: Digest? = nil) {
        self.layerLimit = layerLimit
        self.checksum = checksum
    }

    /// Reads `image.layerlimit` or `oci.layerlimit`, and `image.checksum`.
    package init(attributes: [String: String]) throws(ImageError) {
        for name in ["image.layerlimit", "oci.layerlimit"] {
            guard let text = attributes[name] else { continue }
            guard let limit = Int(text), limit > 0 else {
                throw .attribute(name, text, "invalid layer limit; use the number of layers to keep, 1 or more")
            }
            layerLimit = limit
        }
        if let text = attributes["image.checksum"] {
            guard let digest = Digest(text) else {
                throw .attribute("image.checksum", text, "use sha256: and 64 hex digits")
            }
            checksum = digest
        }
    }

    /// Throws when the image, as the build names it, is not the one that it has to be.
    package func check(_ digest: Digest, of image: String) throws(ImageError) {
        guard let checksum, checksum != digest else { return }
        throw .checksum(image, wanted: checksum, actual: digest)
    }
}
