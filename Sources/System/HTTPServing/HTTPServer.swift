internal import CMicroHTTPD
internal import Glibc
internal import Synchronization
internal import Tasks

/// Serves HTTP/1.1 `GET` and `HEAD` requests on one socket, using libmicrohttpd.
///
/// Each connection has a thread, which sleeps while a task produces the response. An idle server has one thread.
package final class HTTPServer: Sendable {
    /// Produces the response to a request.
    package typealias Handler = @Sendable (HTTPServerRequest) async -> HTTPServerResponse

    /// The clients that may send requests.
    package enum Access: Sendable {
        /// Clients whose `Host` header is a loopback name.
        case loopback
        case everybody
        /// TLS clients with a certificate signed by the authority; the values are PEM texts.
        case certified(authority: String, certificate: String, key: String)
    }

    /// libmicrohttpd failed to start or to load the certificates.
    package struct StartError: Error, CustomStringConvertible {
        package let description: String
    }

    private struct Daemon {
        /// The library's handle as an integer, which is `Sendable`.
        var handle: Int
        /// PEM texts, which the library may read as long as it runs.
        var texts: [Int]
    }

    private let responder: Responder
    private let daemon: Mutex<Daemon?>

    /// Starts to serve a listening socket and takes ownership of it.
    ///
    /// The caller must call `stop`. `openPaths` are served to all clients, regardless of `access`.
    package init(
        listening socket: Int32, access: Access, openPaths: Set<String> = [],
        limits: HTTPServerLimits = HTTPServerLimits(),
        handler: @escaping Handler
    ) throws(StartError) {
        let responder = Responder(access: access, openPaths: openPaths, limits: limits, handler: handler)
        var texts: [UnsafeMutablePointer<CChar>?] = [nil, nil, nil]
        if case .certified(let authority, let certificate, let key) = access {
            texts = [strdup(authority), strdup(certificate), strdup(key)]
        }
        // The library's limit is higher, because the threads of evicted connections may not have exited yet.
        let handle = peerbuild_http_start(
            socket, Responder.callback, Responder.connectionCallback, Unmanaged.passUnretained(responder).toOpaque(),
            UInt32(3 * limits.connectionsMax), limits.headBytesMax, UInt32(limits.idleTimeoutSeconds), texts[0],
            texts[1],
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
