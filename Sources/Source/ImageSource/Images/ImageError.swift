package import OCI

/// An error while resolving or loading an image.
package enum ImageError: Error, Sendable, CustomStringConvertible {
    /// The reference could not be resolved: the reference and the cause.
    case unresolved(String, String)
    /// A manifest, index or config is malformed: the image, the blob and the reason.
    case malformed(String, Digest, String)
    /// The image has no manifest for the platform.
    case noPlatform(String, Platform, offered: [Platform])
    /// The image's digest differs from `image.checksum`.
    case checksum(String, wanted: Digest, actual: Digest)
    /// An invalid source attribute: its name, its value and the remedy.
    case attribute(String, String, String)
    /// The image's source does not have a blob.
    case missing(String, Digest)
    /// The build's scope sees no saved image with this reference.
    case notSaved(String)

    package var description: String {
        switch self {
        case .unresolved(let image, let why):
            "failed to resolve source metadata for \(image): \(why)"
        case .malformed(let image, let digest, let why): "\(image): \(digest) is not a valid image: \(why)"
        case .noPlatform(let image, let platform, let offered):
            "\(image): no match for platform \(platform) in manifest: not found; the image supports "
                + (offered.isEmpty ? "no platform" : offered.map(\.description).joined(separator: ", "))
        case .checksum(let image, let wanted, let actual):
            "image digest \(actual) for \(image) does not match expected checksum \(wanted)"
        case .attribute(let name, let value, let remedy): "invalid source attribute \(name)=\(value): \(remedy)"
        case .missing(let image, let digest): "\(image): blob \(digest) not found"
        case .notSaved(let image):
            "\(image): not found; it has expired or was removed, or was never saved for this scope; "
                + "save it with `peerbuild build --save`. An ancestor scope's image needs share-saved-images, and a "
                + "login for its private base images"
        }
    }
}
