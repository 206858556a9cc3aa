package import OCI

/// A failure to read from or write to a cache backend.
package enum RemoteCacheError: Error, Sendable, Hashable, CustomStringConvertible {
    /// The backend does not have the blob.
    case missing(Digest, backend: String)
    case digestMismatch(Digest, backend: String)
    /// The backend returned an invalid document or response.
    case malformed(String, backend: String)
    /// The cache config refers to a layer without a usable descriptor.
    case missingDescriptor(Digest, String)
    /// The backend returned an unsuccessful HTTP status.
    case httpStatus(status: Int, message: String, backend: String)
    /// The backend declined a write, for the given reason.
    case refused(String, backend: String)
    /// The connection to the backend failed or broke.
    case unreachable(String, backend: String)
    /// A `local` cache was requested without a client session.
    case noSession

    /// Whether the same request may succeed later.
    package var isTransient: Bool {
        switch self {
        case .unreachable: true
        case .httpStatus(let status, _, _): status == 408 || status == 429 || status >= 500
        case .missing, .digestMismatch, .malformed, .missingDescriptor, .refused, .noSession: false
        }
    }

    package var description: String {
        switch self {
        case .missing(let digest, let backend): "\(backend) has no blob \(digest); export the cache again"
        case .digestMismatch(let digest, let backend):
            "blob \(digest) in \(backend) does not match its digest; export the cache again"
        case .malformed(let reason, let backend): "\(backend) has no usable cache: \(reason)"
        case .missingDescriptor(let digest, let reason): "missing blob \(digest): \(reason)"
        case .httpStatus(let status, let message, let backend):
            "\(backend) returned status \(status)\(message.isEmpty ? "" : ": " + message); check its name, the credentials and their permissions"
        case .refused(let reason, let backend): "\(backend) refused a write: \(reason)"
        case .unreachable(let reason, let backend): "cannot reach \(backend): \(reason)"
        case .noSession: "local cache exporter/importer requires session"
        }
    }
}
