internal import Interfaces

/// A failure of a call to a client's session.
struct SessionError: ClientCausedError, CustomStringConvertible {
    let description: String

    init(_ description: String) { self.description = description }

    /// The client did not provide the named item in time.
    static func timedOut(_ what: String, after timeout: Duration) -> SessionError {
        SessionError("timed out after \(timeout.components.seconds) s waiting for \(what) from the client")
    }

    static func invalidResponse(method: String, reason: String) -> SessionError {
        SessionError("invalid response from the client to \(method): \(reason)")
    }
}
