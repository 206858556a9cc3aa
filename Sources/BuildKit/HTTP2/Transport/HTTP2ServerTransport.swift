package import GRPCCore
internal import Glibc
internal import Synchronization
internal import Tasks

/// Serves gRPC calls over HTTP/2: on a listening socket, or inside the messages of another call.
package final class HTTP2ServerTransport: ServerTransport {
    package typealias Bytes = [UInt8]

    private enum Source {
        case listener(Socket, TLSContext?)
        case tunnel(HTTP2Tunnel)
    }

    private struct State {
        var isStopping = false
        var connections: [ObjectIdentifier: HTTP2Connection] = [:]
    }

    /// How long to wait for free descriptors before the next connection is accepted.
    private static let scarcityPause = Duration.milliseconds(100)

    private let source: Source
    private let watch: SocketWatch?
    private let limits: HTTP2Limits
    private let handshakeFailed: HandshakeObserver
    private let handles = CancellationHandles()
    private let state = Mutex(State())

    /// Gets the address of a client whose TLS handshake failed, and the reason.
    package typealias HandshakeObserver = @Sendable (_ client: String, _ reason: String) -> Void

    /// Serves a socket that listens already; it belongs to the transport from now on.
    ///
    /// A socket that `isShared` with another process still listens there when the transport has stopped.
    package init(
        listening descriptor: Int32, isShared: Bool = false, tls: TLSContext?, limits: HTTP2Limits = HTTP2Limits(),
        handshakeFailed: @escaping HandshakeObserver = { _, _ in }
    ) throws(SocketError) {
        let watch = try SocketWatch()
        self.watch = watch
        source = .listener(try Socket(descriptor, on: watch, isShared: isShared), tls)
        self.limits = limits
        self.handshakeFailed = handshakeFailed
    }

    /// Serves the one client at the other end of a tunnel.
    package init(_ tunnel: HTTP2Tunnel) {
        source = .tunnel(tunnel)
        watch = nil
        limits = tunnel.connection.limits
        handshakeFailed = { _, _ in }
    }

    package func listen(
        streamHandler: @escaping @Sendable (RPCStream<Inbound, Outbound>, ServerContext) async -> Void
    ) async throws {
        switch source {
        case .tunnel(let tunnel):
            guard add(tunnel.connection) else { return }
            await serve(tunnel.connection, peer: "tunnel", streamHandler)
            remove(tunnel.connection)
        case .listener(let socket, let tls):
            defer { socket.close() }
            try await withThrowingDiscardingTaskGroup { group in
                while let descriptor = try await accept(socket) {
                    group.addTask { await self.serve(descriptor, tls, streamHandler) }
                }
            }
        }
    }

    package func beginGracefulShutdown() {
        let connections = state.withLock { state in
            state.isStopping = true
            return Array(state.connections.values)
        }
        if case .listener(let socket, _) = source { socket.close() }
        for connection in connections { connection.beginShutdown() }
        handles.cancelAll()
    }

    /// The next client; nil when no more are served.
    private func accept(_ socket: Socket) async throws -> Int32? {
        while true {
            do {
                return try await socket.accept()
            } catch let error as SocketError where Self.isScarcity(error.number) {
                // Clients wait in the kernel's queue until others have left.
                try await Task.sleep(for: Self.scarcityPause)
            }
        }
    }

    private static func isScarcity(_ number: Int32) -> Bool {
        [EMFILE, ENFILE, ENOBUFS, ENOMEM, EPERM, EPROTO, ENETDOWN, EHOSTUNREACH, ENETUNREACH].contains(number)
    }

    private func serve(_ descriptor: Int32, _ tls: TLSContext?, _ handler: @escaping IncomingCall.Handler) async {
        guard let watch, let socket = try? Socket(descriptor, on: watch) else { return }
        defer { socket.close() }
        socket.noticeLostPeers()
        let connection = HTTP2Connection(.server, limits: limits)
        connection.locked { connection.caller = socket.peerProcess }
        guard add(connection) else { return }
        defer { remove(connection) }
        await withDiscardingTaskGroup { group in
            group.addTask {
                guard let tls else { return await connection.run(over: socket) }
                let channel = TLSChannel(socket, tls, name: nil)
                let client = socket.peerName
                do {
                    try await withTimeLimit(HTTP2Limits.openingPatience, orThrow: TLSError(reason: "timeout")) {
                        try await channel.shakeHands()
                    }
                } catch {
                    // The TCP health checks of load balancers send nothing.
                    if channel.hasReceived { self.handshakeFailed(client, (error as? TLSError)?.reason ?? "\(error)") }
                    return connection.close(.handshakeFailed)
                }
                let caller = channel.peerCommonName.map { "CN=\($0),\(socket.peerName)" }
                connection.locked { connection.caller = caller }
                await connection.run(over: channel)
            }
            await serve(connection, peer: socket.peerName, handler)
        }
    }

    /// Runs the calls of a connection until it is over and they have ended.
    private func serve(
        _ connection: HTTP2Connection, peer: String, _ handler: @escaping IncomingCall.Handler
    ) async {
        await withDiscardingTaskGroup { group in
            for await call in connection.calls {
                group.addTask { await call.run(handler, peer: peer, handles: self.handles) }
            }
        }
    }

    private func add(_ connection: HTTP2Connection) -> Bool {
        state.withLock { state in
            guard !state.isStopping else { return false }
            state.connections[ObjectIdentifier(connection)] = connection
            return true
        }
    }

    private func remove(_ connection: HTTP2Connection) {
        state.withLock { _ = $0.connections.removeValue(forKey: ObjectIdentifier(connection)) }
    }
}

extension RPCError {
    fileprivate static let handshakeFailed = RPCError(code: .unavailable, message: "the TLS handshake failed")
}
