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

    /// Returns the response to a denied request, given the client's verified DER certificate and its address.
    package typealias Authorizer =
        @Sendable (HTTPServerRequest, _ certificate: [UInt8]?, _ address: String) -> HTTPServerResponse?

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

    /// The number of bytes that libmicrohttpd reads from a stream at once.
    private static let blockBytes = 16 << 10
    /// The interval at which an open stream is authorized again, so that it ends when its client is revoked.
    private static let reauthorizationInterval = Duration.seconds(1)

    private let access: Access
    private let openPaths: Set<String>
    fileprivate let limits: HTTPServerLimits
    private let authorize: Authorizer?
    private let handler: Handler
    private let streams = Atomic(0)
    fileprivate let connections: HTTPServerConnections
    private let daemon = Mutex<Daemon?>(nil)

    /// Starts to serve a listening socket and takes ownership of it.
    ///
    /// The caller must call `stop`. `openPaths` are served to all clients, regardless of `access` and `authorize`.
    package init(
        listening socket: Int32, access: Access, openPaths: Set<String> = [],
        limits: HTTPServerLimits = HTTPServerLimits(), authorize: Authorizer? = nil,
        handler: @escaping Handler
    ) throws(StartError) {
        self.access = access
        self.openPaths = openPaths
        self.limits = limits
        self.authorize = authorize
        self.handler = handler
        connections = HTTPServerConnections(limit: limits.connectionsMax)
        var texts: [UnsafeMutablePointer<CChar>?] = [nil, nil, nil]
        if case .certified(let authority, let certificate, let key) = access {
            texts = [strdup(authority), strdup(certificate), strdup(key)]
        }
        // The library's limit is higher, because the threads of evicted connections may not have exited yet.
        let handle = peerbuild_http_start(
            socket, Self.callback, Self.connectionCallback, Unmanaged.passUnretained(self).toOpaque(),
            UInt32(3 * limits.connectionsMax), limits.headBytesMax, UInt32(limits.idleTimeoutSeconds), texts[0],
            texts[1],
            texts[2])
        guard let handle else {
            let hint = texts[0] == nil ? "" : "; check that the certificates and the key are valid PEM"
            for text in texts { free(text) }
            throw StartError(description: "libmicrohttpd did not start" + hint)
        }
        // The library's threads use it until `stop`.
        _ = Unmanaged.passRetained(self)
        let running = Daemon(handle: Int(bitPattern: handle), texts: texts.map { Int(bitPattern: $0) })
        daemon.withLock { $0 = running }
    }

    /// Uses these PEM texts for new connections of a server with TLS; established ones are not affected.
    ///
    /// - Throws: `StartError` if they cannot be used; the previous ones stay in use.
    package func replaceCertificates(authority: String, certificate: String, key: String) throws(StartError) {
        connections.use(try TLSCredentials(authority: authority, certificate: certificate, key: key))
    }

    /// Closes the socket and all connections, and cancels their tasks.
    package func stop() async {
        guard let daemon = daemon.withLock({ $0.take() }) else { return }
        try? await BlockingThread.run { [self] in
            MHD_stop_daemon(OpaquePointer(bitPattern: daemon.handle))
            for text in daemon.texts { free(UnsafeMutableRawPointer(bitPattern: text)) }
            Unmanaged.passUnretained(self).release()
        }
    }

    // MARK: On the connection threads

    /// Called by libmicrohttpd before a connection's thread starts, and before it closes the socket.
    private static let connectionCallback: MHD_NotifyConnectionCallback = { context, connection, _, event in
        guard let context, let connection else { return }
        let connections = Unmanaged<HTTPServer>.fromOpaque(context).takeUnretainedValue().connections
        if event == peerbuild_http_started { connections.opened(connection) } else { connections.closed(connection) }
    }

    /// Called by libmicrohttpd with a request's headers, with each part of its body, and at its end.
    private static let callback: MHD_AccessHandlerCallback = {
        context, connection, path, method, _, _, bodyBytes, requestContext in
        guard let context, let connection, let path, let method, let requestContext, bodyBytes?.pointee == 0 else {
            return peerbuild_http_no
        }
        let server = Unmanaged<HTTPServer>.fromOpaque(context).takeUnretainedValue()
        let request = HTTPServerRequest(
            method: String(cString: method), path: String(cString: path),
            query: HTTPServer.values(peerbuild_http_query, of: connection),
            headers: HTTPServer.values(peerbuild_http_header, of: connection))
        guard requestContext.pointee == nil else { return server.handle(request, on: connection) }
        // Responding in the first call closes the connection without reading a body.
        if let rejection = server.rejection(of: request, on: connection) {
            return server.send(rejection, on: connection)
        }
        requestContext.pointee = context
        return peerbuild_http_yes
    }

    private static func values(_ kind: MHD_ValueKind, of connection: OpaquePointer) -> [String: String] {
        var values: [String: String] = [:]
        withUnsafeMutablePointer(to: &values) { values in
            _ = MHD_get_connection_values(
                connection, kind,
                { values, kind, name, value in
                    guard let values, let name else { return peerbuild_http_yes }
                    let key = kind == peerbuild_http_header ? String(cString: name).lowercased() : String(cString: name)
                    values.assumingMemoryBound(to: [String: String].self).pointee[key] =
                        value.map { String(cString: $0) } ?? ""
                    return peerbuild_http_yes
                }, values)
        }
        return values
    }

    private func rejection(of request: HTTPServerRequest, on connection: OpaquePointer) -> HTTPServerResponse? {
        guard request.method == "GET" || request.method == "HEAD" else {
            var response = HTTPServerResponse.text("only GET and HEAD are allowed", status: 405)
            response.headers["Allow"] = "GET, HEAD"
            return response
        }
        guard !openPaths.contains(request.path) else { return nil }
        let certificate = Self.certificate(of: connection)
        let denial = authorize?(request, certificate, Self.address(of: connection))
        switch access {
        case .loopback where !request.hasLoopbackHost:
            return .text(
                "this node accepts only localhost and 127.0.0.1 as Host; for other names, start it with --http HOST:PORT",
                status: 403)
        case .certified where certificate == nil:
            return .text(
                "this node requires an unexpired client certificate signed by its --tlscacert", status: 403)
        default: return denial
        }
    }

    private static func certificate(of connection: OpaquePointer) -> [UInt8]? {
        peerbuild_http_certificate(connection).map {
            Array(UnsafeBufferPointer(start: $0.pointee.data, count: Int($0.pointee.size)))
        }
    }

    private static func address(of connection: OpaquePointer) -> String {
        var text = [CChar](repeating: 0, count: 96)
        peerbuild_http_address(connection, &text, text.count)
        return String(decoding: text.prefix { $0 != 0 }.map(UInt8.init(bitPattern:)), as: UTF8.self)
    }

    private func handle(_ request: HTTPServerRequest, on connection: OpaquePointer) -> MHD_Result {
        guard let stream = ResponseStream(unsentBytesMax: limits.unsentBytesMax) else { return peerbuild_http_no }
        var request = request
        (request.certificate, request.address) = (Self.certificate(of: connection), Self.address(of: connection))
        let task = Task { [request] in await respond(to: request, by: stream) }
        let exchange = Exchange(stream: stream, task: task, connection: connection, of: self)
        let head = stream.head(socket: peerbuild_http_socket(connection), seconds: limits.responseTimeoutSeconds)
        exchange.restartIdleTime()
        let late = "the node did not respond within \(limits.responseTimeoutSeconds) s; try again"
        return send(head ?? .text(late, status: 503), on: connection, exchange: exchange)
    }

    private func respond(to request: HTTPServerRequest, by stream: ResponseStream) async {
        let response = await handler(request)
        guard case .stream(let write) = response.body, request.method == "GET" else {
            stream.begin(response)
            return stream.end(successfully: true)
        }
        defer { streams.subtract(1, ordering: .relaxed) }
        guard streams.add(1, ordering: .relaxed).newValue <= limits.streamsMax else {
            return stream.begin(
                .text("\(limits.streamsMax) streams are open at this node; close one or use another node", status: 503))
        }
        stream.begin(response)
        do {
            try await firstToEnd {
                try await write(stream)
            } or: {
                try await self.failWhenDenied(request)
            }
            stream.end(successfully: true)
        } catch {
            stream.end(successfully: false)
        }
    }

    /// Throws when the request is no longer allowed, or the task is cancelled.
    private func failWhenDenied(_ request: HTTPServerRequest) async throws {
        repeat {
            try await Task.sleep(for: Self.reauthorizationInterval)
        } while openPaths.contains(request.path) || authorize?(request, request.certificate, request.address) == nil
        throw CancellationError()
    }

    private func send(
        _ response: HTTPServerResponse, on connection: OpaquePointer, exchange: Exchange? = nil
    ) -> MHD_Result {
        let made: OpaquePointer?
        switch response.body {
        case .bytes(let bytes):
            made = bytes.withUnsafeBytes {
                MHD_create_response_from_buffer(
                    $0.count, UnsafeMutableRawPointer(mutating: $0.baseAddress), peerbuild_http_copy)
            }
        case .stream: made = exchange?.response(blockBytes: Self.blockBytes)
        }
        guard let made else { return peerbuild_http_no }
        defer { MHD_destroy_response(made) }
        let usual = ["X-Content-Type-Options": "nosniff", "Cache-Control": "no-store"]
        for (name, value) in usual.merging(response.headers, uniquingKeysWith: { $1 }) {
            MHD_add_response_header(made, name, value)
        }
        return MHD_queue_response(connection, UInt32(response.status), made)
    }
}

/// One request on its connection's thread.
///
/// Its task is cancelled when libmicrohttpd releases it. Until then, the connection cannot be evicted.
private final class Exchange {
    private let stream: ResponseStream
    private let task: Task<Void, Never>
    private let connection: OpaquePointer
    private let server: HTTPServer

    init(stream: ResponseStream, task: Task<Void, Never>, connection: OpaquePointer, of server: HTTPServer) {
        server.connections.setBusy(true, connection)
        self.stream = stream
        self.task = task
        self.connection = connection
        self.server = server
    }

    deinit {
        stream.close()
        task.cancel()
        server.connections.setBusy(false, connection)
    }

    func restartIdleTime() { peerbuild_http_restart_idle_time(connection, UInt32(server.limits.idleTimeoutSeconds)) }

    /// Creates a response of unknown length that reads the stream and retains this exchange.
    func response(blockBytes: Int) -> OpaquePointer? {
        let kept = Unmanaged.passRetained(self)
        let response = MHD_create_response_from_callback(
            UInt64.max, blockBytes,
            { context, _, buffer, count in
                guard let context else { return -2 }
                return Unmanaged<Exchange>.fromOpaque(context).takeUnretainedValue()
                    .read(into: UnsafeMutableRawBufferPointer(start: buffer, count: count))
            }, kept.toOpaque(), { context in context.map { Unmanaged<Exchange>.fromOpaque($0).release() } })
        if response == nil { kept.release() }
        return response
    }

    private func read(into buffer: UnsafeMutableRawBufferPointer) -> Int {
        defer { restartIdleTime() }
        return switch stream.read(into: buffer, socket: peerbuild_http_socket(connection)) {
        case .bytes(let count): count
        case .end: -1  // MHD_CONTENT_READER_END_OF_STREAM
        case .broken: -2  // MHD_CONTENT_READER_END_WITH_ERROR
        }
    }
}
