package import OCI

/// An error during an export.
package enum ExportError: Error, Sendable, CustomStringConvertible {
    /// An invalid attribute: its name, its value and the remedy.
    case attribute(String, String, String)
    /// A blob that is neither on any node nor in a registry.
    case missingBlob(Digest)
    /// The frontend's image config is invalid.
    case config(String)
    /// The frontend's result is inconsistent, or cannot be exported as requested.
    case result(String)
    /// zlib or zstd failed.
    case compression(String)
    /// A file of the result could not be read: its path and the reason.
    case file(String, String)
    /// A push failed: the image name and the registry's error.
    case push(String, String)

    package var description: String {
        switch self {
        case .attribute(let name, let value, let remedy): "invalid exporter attribute \(name)=\(value): \(remedy)"
        case .result(let what): what
        case .missingBlob(let digest):
            "blob \(digest) of a base image was not found on any node or in its registry; rebuild with --pull"
        case .config(let why): "invalid image config: \(why)"
        case .compression(let why): "failed to compress a layer: \(why)"
        case .file(let path, let why): "failed to export \(path): \(why)"
        case .push(let name, let why): "failed to push \(name): \(why)"
        }
    }
}
