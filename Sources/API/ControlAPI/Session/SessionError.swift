internal import Interfaces

/// A failure of a call to a client's session.
package enum SessionError: ClientCausedError, Hashable, Sendable, CustomStringConvertible {
    /// No session with that id was opened in time.
    case missing(id: String)
    /// The client has disconnected.
    case ended(id: String)
    /// The client is connected but does not answer health checks.
    case unresponsive(id: String, seconds: Int64)
    /// The client did not provide the named item in time.
    case timedOut(String, seconds: Int64)
    /// The client does not offer the service.
    case notServed(method: String)
    /// The client's own error message.
    case refused(String)
    case secretTooLarge(id: String, bytes: Int)
    case invalidResponse(method: String, reason: String)

    package var description: String {
        switch self {
        case .missing(let id): "no active session for \(id): context deadline exceeded"
        case .ended(let id): "the client's session \(id) ended before the build did"
        case .unresponsive(let id, let seconds):
            "the client of session \(id) is unresponsive: it has not answered health checks for \(seconds) s"
        case .timedOut(let what, let seconds): "timed out after \(seconds) s waiting for \(what) from the client"
        case .notServed(let method) where method == TunneledSession.diffCopy: "no local sources enabled"
        case .notServed(let method): "the client does not serve \(method)"
        case .refused(let message): message
        case .secretTooLarge(let id, let bytes):
            "secret \(id) has \(bytes) bytes; at most \(TunneledSession.secretBytesMax) are allowed"
        case .invalidResponse(let method, let reason): "invalid response from the client to \(method): \(reason)"
        }
    }
}
