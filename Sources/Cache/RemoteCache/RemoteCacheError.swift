package import OCI

/// Why a cache could not be read or written at its place.
package enum RemoteCacheError: Error, Sendable, Hashable, CustomStringConvertible {
    /// The place has no such blob.
    case missing(Digest, backend: String)
    /// Bytes that are not what their digest says.
    case digestMismatch(Digest, backend: String)
    /// A document of the place that makes no sense: what is wrong with it.
    case malformed(String, backend: String)
    /// The config of a cache names a layer that nobody described.
    case missingDescriptor(Digest, String)
    /// A service refused: its status and words.
    case httpStatus(status: Int, message: String, backend: String)
    /// A service could not be asked, or broke off.
    case unreachable(String, backend: String)
    /// A directory of the client's without a client.
    case noSession

    package var description: String {
        switch self {
        case .missing(let digest, let backend): "\(backend) has no blob \(digest); export the cache again"
        case .digestMismatch(let digest, let backend):
            "blob \(digest) in \(backend) does not match its digest; export the cache again"
        case .malformed(let reason, let backend): "\(backend) has no usable cache: \(reason)"
        case .missingDescriptor(let digest, let reason): "missing blob \(digest): \(reason)"
        case .httpStatus(let status, let message, let backend):
            "\(backend) returned status \(status)\(message.isEmpty ? "" : ": " + message); check its name and the permissions"
        case .unreachable(let reason, let backend): "cannot reach \(backend): \(reason)"
        case .noSession: "local cache exporter/importer requires session"
        }
    }
}
