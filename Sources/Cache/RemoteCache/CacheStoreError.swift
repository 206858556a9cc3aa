package import OCI

/// Why a cache could not be read or written at its place.
package enum CacheStoreError: Error, Sendable, Hashable, CustomStringConvertible {
    /// The place has no such blob.
    case missing(Digest, place: String)
    /// Bytes that are not what their digest says.
    case wrongBytes(Digest, place: String)
    /// A document of the place that makes no sense: what is wrong with it.
    case malformed(String, place: String)
    /// The config of a cache names a layer that nobody described.
    case undescribed(Digest, String)
    /// A service refused: its status and words.
    case refused(status: Int, words: String, place: String)
    /// A service could not be asked, or broke off.
    case unreachable(String, place: String)
    /// A directory of the client's without a client.
    case noSession

    package var description: String {
        switch self {
        case .missing(let digest, let place): "\(place) has no blob \(digest); export the cache again"
        case .wrongBytes(let digest, let place):
            "\(place) has other bytes for the blob \(digest); export the cache again"
        case .malformed(let why, let place): "\(place) has no usable cache: \(why)"
        case .undescribed(let digest, let why): "missing blob \(digest): \(why)"
        case .refused(let status, let words, let place):
            "\(place) answered \(status)\(words.isEmpty ? "" : ": " + words); check its name and the permissions"
        case .unreachable(let why, let place): "cannot reach \(place): \(why)"
        case .noSession: "local cache exporter/importer requires session"
        }
    }
}
