internal import CMicroHTTPD
internal import Glibc
internal import Synchronization
internal import Tasks

/// Answers `GET` and `HEAD` requests of HTTP/1.1 on one socket, by libmicrohttpd.
///
/// Each connection has a thread, which sleeps while a task makes the response. Without connections there is one thread.
package final class HTTPServer: Sendable {
    /// Makes the response to a request.
    package typealias Handler = @Sendable (HTTPServerRequest) async -> HTTPServerResponse

    /// Says which clients get answers.
    package enum Access: Sendable {
        /// All that ask for this machine by a name of loopback.
        case loopback
        case everybody
        /// TLS, and clients with a certificate that the authority signed; the values are PEM texts.
        case certified(authority: String, certificate: String, key: String)
    }

    /// The library has refused to start, or to load certificates.
    package struct StartError: Error, CustomStringConvertible {
        package let description: String
    }

    private struct Daemon {
        /// The library's handle as a number, which may pass between threads.
        var handle: Int
        /// PEM texts, which the library may read as long as it runs.
        var texts: [Int]
    }

    private let responder: Responder
    private let daemon: Mutex<Daemon?>

    /// Begins to serve a listening socket, which belongs to the server from now on.
    ///
    /// `stop` has to follow.
    /// Everybody may ask for `openPaths`, whatever `access` says.
    package init(
        listening socket: Int32, access: Access, openPaths: Set<String> = [], limits: HTTPServerLimits = HTTPServerLimits(),
        handler: @escaping Handler
    ) throws(StartError) {
        let responder = Responder(access: access, openPaths: openPaths, limits: limits, handler: handler)
        var texts: [UnsafeMutablePointer<CChar>?] = [nil, nil, nil]
        if case .certified(let authority, let certificate, let key) = access {
            texts = [strdup(authority), strdup(certificate), strdup(key)]
        }
        // The library's own limit leaves room for evicted connections whose threads have not ended yet.
        let handle = peerbuild_http_start(
            socket, Responder.callback, Responder.connectionCallback, Unmanaged.passUnretained(responder).toOpaque(),
            UInt32(3 * limits.connectionsMax), limits.headBytesMax, UInt32(limits.idleSeconds), texts[0], texts[1],
            texts[2])
        guard let handle else {
            let hint = texts[0] == nil ? "" : "; check that the certificates and the key are valid PEM"
            for text in texts { free(text) }
            throw StartError(description: "libmicrohttpd did not start" + hint)
        }
        // The library's threads use it until `stop`.
        _ = Unmanaged.passRetained(responder)
        self.responder = responder
        daemon = Mutex(Daemon(handle: Int(bitPattern: handle), texts: texts.map { Int(bitPattern: $0) }))
    }

    /// Uses these PEM texts for new connections of a server with TLS; established ones are not affected.
    ///
    /// - Throws: `StartError` if they cannot be used; the previous ones stay in use.
    package func replaceCertificates(authority: String, certificate: String, key: String) throws(StartError) {
        responder.connections.use(try TLSCredentials(authority: authority, certificate: certificate, key: key))
    }

    /// Closes the socket and all connections, and cancels their tasks.
    package func stop() async {
        guard let daemon = daemon.withLock({ $0.take() }) else { return }
        try? await BlockingThread.run { [responder] in
            MHD_stop_daemon(OpaquePointer(bitPattern: daemon.handle))
            for text in daemon.texts { free(UnsafeMutableRawPointer(bitPattern: text)) }
            Unmanaged.passUnretained(responder).release()
        }
    }
}
