package import OCI

/// The resolution of an image reference.
package struct ResolvedImage: Sendable, Hashable {
    /// The digest of the index or manifest that the reference names.
    package var digest: Digest
    /// The image config JSON, byte for byte.
    package var config: [UInt8]
}

/// The attribute `image.resolvemode`, which controls the use of cached resolutions.
package enum ImageResolveMode: String, Sendable, Hashable {
    /// Query the registry, and for a digest fall back to an earlier resolution if it is unavailable.
    case standard = "default"
    /// Query the registry, without a fallback.
    case pull
    /// Prefer a cached resolution.
    case local

    /// Parses the attribute; nil and unknown values select the default.
    package init(attribute: String?) { self = attribute.flatMap { Self(rawValue: $0) } ?? .standard }
}

/// The attributes of an image source that affect its result.
package struct ImageAttributes: Sendable, Hashable {
    /// The number of lowest layers to keep; nil keeps all.
    package var layerLimit: Int?
    /// The required digest of the image.
    package var checksum: Digest?

    package init() {}

    /// Parses `image.checksum`, and `image.layerlimit` or, for an OCI layout, `oci.layerlimit`.
    ///
    /// The other limit is ignored, as in BuildKit. It is not in the cache key, so it must not reduce the layers of which
    /// a build needs proof.
    package init(attributes: [String: String], isLayout: Bool = false) throws(ImageError) {
        let name = isLayout ? "oci.layerlimit" : "image.layerlimit"
        if let text = attributes[name] {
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

    /// Throws if `digest` differs from the required checksum.
    package func check(_ digest: Digest, of image: String) throws(ImageError) {
        guard let checksum, checksum != digest else { return }
        throw .checksum(image, wanted: checksum, actual: digest)
    }
}
