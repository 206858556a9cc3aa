package import Admission
internal import CMicroHTTPD
internal import Files
internal import Glibc
internal import IPAddresses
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

    /// Returns whom a request is charged to; nil for an unauthenticated one, whose connection may be evicted at any time.
    package typealias Accounts = @Sendable (HTTPServerRequest) -> Account?

    /// The clients that may send requests.
    package enum Access: Sendable {
        /// Clients whose `Host` header is a loopback name.
        case loopback
        case everybody
        /// TLS clients with a certificate signed by the authority; the values are PEM texts.
        ///
        /// If the server has an `Authorizer`, that also decides about clients without one.
        case certified(authority: String, certificate: String, key: String)

        package var hasTLS: Bool { if case .certified = self { true } else { false } }
    }

    /// Paths whose clients may have a password instead of a certificate, and which the handler must authorize.
    ///
    /// The server's `Authorizer` only decides whether their responses may continue.
    package struct PasswordPaths: Sendable {
        package let contains: @Sendable (String) -> Bool
        package let failure: @Sendable (_ message: String, _ status: Int) -> HTTPServerResponse

        /// `failure` puts the server's own errors into the format of these paths.
        package init(
            matching contains: @escaping @Sendable (String) -> Bool,
            failure: @escaping @Sendable (_ message: String, _ status: Int) -> HTTPServerResponse
        ) {
            self.contains = contains
            self.failure = failure
        }
    }

    /// A check of the client at the other end of a connection, which is not repeated once it has passed.
    package struct Screening: Sendable {
        fileprivate let applies: @Sendable (HTTPServerRequest) -> Bool
        fileprivate let denial: @Sendable (HTTPServerRequest, _ socket: Int32) -> HTTPServerResponse?

        /// `denial` may block its thread.
        package init(
            of applies: @escaping @Sendable (HTTPServerRequest) -> Bool,
            denial: @escaping @Sendable (HTTPServerRequest, _ socket: Int32) -> HTTPServerResponse?
        ) {
            self.applies = applies
            self.denial = denial
        }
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
    /// The number of bytes that it reads from a file at once; its own file responses use 4 KiB with TLS.
    private static let fileBlockBytes = 64 << 10
    /// The interval at which a request is authorized again, so that a stream or download ends when its client is revoked.
    private static let reauthorizationInterval = Duration.seconds(1)

    private let access: Access
    private let openPaths: Set<String>
    private let passwordPaths: PasswordPaths?
    private let limits: HTTPServerLimits
    private let screening: Screening?
    private let authorize: Authorizer?
    private let handler: Handler
    private let accounts: Accounts
    /// The requests that are being answered, whose connections are not evicted.
    private let requests: ResourcePool
    private let streams: ResourcePool
    private let downloads: ResourcePool
    fileprivate let connections: HTTPServerConnections
    private let daemon = Mutex<Daemon?>(nil)

    /// Starts to serve a listening socket and takes ownership of it.
    ///
    /// The caller must call `stop`. `openPaths` are served to all clients, regardless of `access` and `authorize`.
    package init(
        listening socket: Int32, access: Access, openPaths: Set<String> = [], passwordPaths: PasswordPaths? = nil,
        limits: HTTPServerLimits = HTTPServerLimits(), screening: Screening? = nil, authorize: Authorizer? = nil,
        accounts: @escaping Accounts = { _ in .root },
        handler: @escaping Handler
    ) throws(StartError) {
        self.access = access
        self.openPaths = openPaths
        self.passwordPaths = passwordPaths
        self.limits = limits
        self.screening = screening
        self.authorize = authorize
        self.accounts = accounts
        self.handler = handler
        requests = ResourcePool(of: "requests in progress", capacity: limits.connectionsMax)
        streams = ResourcePool(of: "open streams", capacity: limits.streamsMax)
        downloads = ResourcePool(of: "downloads", capacity: limits.downloadsMax)
        connections = HTTPServerConnections(limits)
        var texts: [UnsafeMutablePointer<CChar>?] = [nil, nil, nil]
        if case .certified(let authority, let certificate, let key) = access {
            texts = [strdup(authority), strdup(certificate), strdup(key)]
        }
        // The library's limit is higher, because the threads of evicted connections may not have exited yet.
        let handle = peerbuild_http_start(
            socket, Self.callback, Self.endCallback, Self.connectionCallback, Unmanaged.passUnretained(self).toOpaque(),
            UInt32(limits.connectionsMax + min(2 * limits.connectionsMax, 512)), limits.headBytesMax,
            connections.libraryTimeoutSeconds, texts[0], texts[1], texts[2])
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

    /// Called by libmicrohttpd when a request has ended; its context is nil, the server, or its retained exchange.
    private static let endCallback: MHD_RequestCompletedCallback = { context, _, requestContext, _ in
        guard let exchange = requestContext?.pointee, exchange != context else { return }
        requestContext?.pointee = nil
        Unmanaged<Exchange>.fromOpaque(exchange).release()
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
        guard requestContext.pointee == nil else {
            guard requestContext.pointee == context else { return peerbuild_http_no }
            return server.handle(request, on: connection, keptIn: &requestContext.pointee)
        }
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

    private func failure(of request: HTTPServerRequest, _ message: String, status: Int) -> HTTPServerResponse {
        guard let passwordPaths, passwordPaths.contains(request.path) else { return .text(message, status: status) }
        return passwordPaths.failure(message, status)
    }

    private func rejection(of request: HTTPServerRequest, on connection: OpaquePointer) -> HTTPServerResponse? {
        guard request.method == "GET" || request.method == "HEAD" else {
            var response = failure(of: request, "only GET and HEAD are allowed", status: 405)
            response.headers["Allow"] = "GET, HEAD"
            return response
        }
        guard !openPaths.contains(request.path) else { return nil }
        if case .loopback = access, !request.hasLoopbackHost {
            return failure(
                of: request,
                "this node accepts only localhost and 127.0.0.1 as Host; for other names, start it with --http HOST:PORT",
                status: 403)
        }
        if let screening, screening.applies(request), !connections.isScreened(connection) {
            if let denial = screening.denial(request, peerbuild_http_socket(connection)) { return denial }
            connections.markScreened(connection)
        }
        guard passwordPaths?.contains(request.path) != true else { return nil }
        let certificate = Self.certificate(of: connection)
        if let authorize { return authorize(request, certificate, Self.address(of: connection)) }
        guard case .certified = access, certificate == nil else { return nil }
        return .text("this node requires an unexpired client certificate signed by its --tlscacert", status: 403)
    }

    private static func certificate(of connection: OpaquePointer) -> [UInt8]? {
        peerbuild_http_certificate(connection).map {
            Array(UnsafeBufferPointer(start: $0.pointee.data, count: Int($0.pointee.size)))
        }
    }

    private static func address(of connection: OpaquePointer) -> String {
        IPAddress.peerName(of: peerbuild_http_socket(connection)) ?? ""
    }

    private func handle(
        _ request: HTTPServerRequest, on connection: OpaquePointer, keptIn context: inout UnsafeMutableRawPointer?
    ) -> MHD_Result {
        guard let stream = ResponseStream(unsentBytesMax: limits.unsentBytesMax) else { return peerbuild_http_no }
        var request = request
        request.certificate = Self.certificate(of: connection)
        request.address = Self.address(of: connection)
        let account = accounts(request)
        let charge: Charge?
        do throws(ShareExceeded) { charge = try account.map(requests.share)?.take() } catch {
            return send(failure(of: request, error.description, status: 429), on: connection)
        }
        let task = Task { [request, key = Int(bitPattern: connection)] in
            async let responded: Void = respond(to: request, of: account ?? .root, by: stream)
            if await isDeniedLater(request) { connections.close(key) }
            await responded
        }
        let exchange = Exchange(stream: stream, task: task, connection: connection, charge: charge, of: self)
        context = Unmanaged.passRetained(exchange).toOpaque()
        var head = stream.head(socket: peerbuild_http_socket(connection), seconds: limits.responseTimeoutSeconds)
        exchange.restartIdleTime()
        if case .file = head?.body {
            do throws(ShareExceeded) { exchange.download = try downloads.share(of: account ?? .root).take() } catch {
                head = failure(of: request, error.description, status: 429)
            }
        }
        let late = "the node did not respond within \(limits.responseTimeoutSeconds) s; try again"
        return send(head ?? failure(of: request, late, status: 503), on: connection, exchange: exchange)
    }

    private func respond(to request: HTTPServerRequest, of account: Account, by stream: ResponseStream) async {
        let response = await handler(request)
        if case .file(_, let range, let readableEnd) = response.body {
            stream.begin(response)
            var end = range.lowerBound
            while end < range.upperBound {
                guard let next = try? await readableEnd?(end..<range.upperBound) ?? range.upperBound else { break }
                end = next
                stream.allowFile(upTo: end)
            }
            return stream.end(successfully: end >= range.upperBound)
        }
        guard case .stream(let write) = response.body, request.method == "GET" else {
            stream.begin(response)
            return stream.end(successfully: true)
        }
        let charge: Charge
        do throws(ShareExceeded) { charge = try streams.share(of: account).take() } catch {
            return stream.begin(.text(error.description, status: 503))
        }
        defer { charge.end() }
        stream.begin(response)
        do {
            try await write(stream)
            stream.end(successfully: true)
        } catch {
            stream.end(successfully: false)
        }
    }

    /// Returns true when the request is no longer allowed, and false when it has ended or cannot be denied.
    private func isDeniedLater(_ request: HTTPServerRequest) async -> Bool {
        guard let authorize, !openPaths.contains(request.path) else { return false }
        while (try? await Task.sleep(for: Self.reauthorizationInterval)) != nil {
            if authorize(request, request.certificate, request.address) != nil { return true }
        }
        return false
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
        case .stream: made = exchange?.response(length: .max, blockBytes: Self.blockBytes)
        case .omitted(let length): made = exchange?.response(length: UInt64(length), blockBytes: 1)
        case .file(let file, let range, nil) where !access.hasTLS: made = Self.sendfileResponse(file, range)
        case .file(let file, let range, _):
            exchange?.file = (file, range.lowerBound)
            made = exchange?.response(length: UInt64(range.count), blockBytes: Self.fileBlockBytes)
        }
        guard let made else { return peerbuild_http_no }
        defer { MHD_destroy_response(made) }
        let usual = ["X-Content-Type-Options": "nosniff", "Cache-Control": "no-store"]
        for (name, value) in usual.merging(response.headers, uniquingKeysWith: { $1 }) {
            MHD_add_response_header(made, name, value)
        }
        return MHD_queue_response(connection, UInt32(response.status), made)
    }

    private static func sendfileResponse(_ file: FileDescriptor, _ range: Range<Int64>) -> OpaquePointer? {
        // The library closes the descriptor of a response.
        let copy = fcntl(file.number, F_DUPFD_CLOEXEC, 0)
        guard copy >= 0 else { return nil }
        let response = MHD_create_response_from_fd_at_offset64(UInt64(range.count), copy, UInt64(range.lowerBound))
        if response == nil { close(copy) }
        return response
    }
}

/// One request on its connection's thread.
///
/// Its task is cancelled when libmicrohttpd releases it. Until then, a known client's connection cannot be evicted.
private final class Exchange {
    private let stream: ResponseStream
    private let task: Task<Void, Never>
    private let connection: OpaquePointer
    private let server: HTTPServer
    /// Its place among the requests in progress; nil if its connection may be evicted.
    private let charge: Charge?
    /// Its place among the downloads.
    var download: Charge?
    /// The file that the body is read from instead of the stream, and the offset of the body in it.
    var file: (descriptor: FileDescriptor, start: Int64)?

    init(
        stream: ResponseStream, task: Task<Void, Never>, connection: OpaquePointer, charge: Charge?,
        of server: HTTPServer
    ) {
        server.connections.setAnswering(true, connection, isEvictable: charge == nil)
        self.charge = charge
        self.stream = stream
        self.task = task
        self.connection = connection
        self.server = server
    }

    deinit {
        stream.close()
        task.cancel()
        server.connections.setAnswering(false, connection)
    }

    func restartIdleTime() { peerbuild_http_restart_idle_time(connection, server.connections.libraryTimeoutSeconds) }

    /// Creates a response that reads from this exchange and retains it; the length `.max` means unknown.
    func response(length: UInt64, blockBytes: Int) -> OpaquePointer? {
        let kept = Unmanaged.passRetained(self)
        let response = MHD_create_response_from_callback(
            length, blockBytes,
            { context, position, buffer, count in
                guard let context else { return -2 }
                return Unmanaged<Exchange>.fromOpaque(context).takeUnretainedValue()
                    .read(into: UnsafeMutableRawBufferPointer(start: buffer, count: count), at: position)
            }, kept.toOpaque(), { context in context.map { Unmanaged<Exchange>.fromOpaque($0).release() } })
        if response == nil { kept.release() }
        return response
    }

    private func read(into buffer: UnsafeMutableRawBufferPointer, at position: UInt64) -> Int {
        defer { restartIdleTime() }
        return switch reading(into: buffer, at: Int64(position)) {
        case .bytes(let count): count
        case .end: -1  // MHD_CONTENT_READER_END_OF_STREAM
        case .broken: -2  // MHD_CONTENT_READER_END_WITH_ERROR
        }
    }

    private func reading(into buffer: UnsafeMutableRawBufferPointer, at position: Int64) -> ResponseStream.Reading {
        let socket = peerbuild_http_socket(connection)
        guard let file else { return stream.read(into: buffer, socket: socket) }
        let offset = file.start + position
        guard let readable = stream.readableBytes(at: offset, socket: socket) else { return .broken }
        let part = UnsafeMutableRawBufferPointer(rebasing: buffer.prefix(Int(readable)))
        guard let count = try? file.descriptor.read(into: part, at: offset, name: "a download"), count > 0 else {
            return .broken
        }
        return .bytes(count)
    }
}
