package import GRPCCore

/// Makes gRPC calls over one HTTP/2 connection, without reconnecting.
package final class HTTP2ClientTransport: ClientTransport {
    package typealias Bytes = [UInt8]

    package let retryThrottle: RetryThrottle? = nil

    private let connection: HTTP2Connection
    /// Nil for a tunnel.
    private let socket: Socket?
    private let tls: TLSContext?
    private let authority: String

    /// Uses a connected socket.
    ///
    /// With TLS, the server's certificate must match `authority`.
    package init(
        _ socket: Socket, tls: TLSContext?, authority: String, limits: HTTP2Limits = HTTP2Limits()
    ) {
        connection = HTTP2Connection(.client, limits: limits)
        self.socket = socket
        self.tls = tls
        self.authority = authority
    }

    /// Uses a tunnel, whose bytes the caller relays.
    package init(_ tunnel: HTTP2Tunnel) {
        connection = tunnel.connection
        socket = nil
        tls = nil
        authority = "localhost"
    }

    /// Runs the connection until it ends.
    ///
    /// If it breaks, its calls fail with the cause. A transport over a tunnel does not need this.
    package func connect() async throws {
        guard let socket else { return await connection.waitUntilClosed() }
        defer { socket.close() }
        guard let tls else { return await connection.run(over: socket) }
        let channel = TLSChannel(socket, tls, name: authority)
        do {
            try await channel.performHandshake()
        } catch {
            return connection.close(RPCError(code: .unavailable, message: "\(error)"))
        }
        await connection.run(over: channel)
    }

    /// The bytes of HTTP/2 that the server has sent; 0 if no server has accepted the connection.
    package var receivedBytes: Int { connection.receivedBytes }

    package func beginGracefulShutdown() { connection.beginShutdown() }

    package func withStream<T: Sendable>(
        descriptor: MethodDescriptor, options: CallOptions,
        _ closure: (RPCStream<Inbound, Outbound>, ClientContext) async throws -> T
    ) async throws -> T {
        let state = CallState(
            messageBytesMax: options.maxResponseMessageBytes ?? connection.limits.messageBytesMax)
        let writer = requestWriter(state, descriptor)
        let stream = RPCStream(
            descriptor: descriptor,
            inbound: Inbound(wrapping: ReceivedParts(connection: connection, state: state) { $0.response }),
            outbound: Outbound(wrapping: writer))
        defer { connection.leave(state) }
        return try await closure(
            stream, ClientContext(descriptor: descriptor, remotePeer: authority, localPeer: "peerbuild"))
    }

    /// Opens a bidirectional streaming call for `body`, and cancels it afterwards unless `body` has finished it.
    ///
    /// - Throws: `RPCError` if the connection accepts no calls, and the errors of `body`.
    package func withBulkCall<Value>(
        _ method: MethodDescriptor, metadata: Metadata, _ body: (BulkCall) async throws -> Value
    ) async throws -> Value {
        let state = CallState(messageBytesMax: connection.limits.messageBytesMax)
        defer { if !connection.locked({ state.isFinished }) { connection.leave(state) } }
        try await requestWriter(state, method).write(.metadata(metadata))
        return try await body(BulkCall(connection: connection, state: state))
    }

    private func requestWriter(_ state: CallState, _ method: MethodDescriptor) -> RequestWriter {
        RequestWriter(
            connection: connection, state: state, method: method, scheme: tls == nil ? "http" : "https",
            authority: authority)
    }

    package func config(forMethod descriptor: MethodDescriptor) -> MethodConfig? { nil }
}
