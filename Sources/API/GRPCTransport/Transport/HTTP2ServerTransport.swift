package import Admission
package import Authorization
package import GRPCCore
internal import Glibc
internal import Synchronization
internal import Tasks

/// Serves gRPC calls over HTTP/2: on a listening socket, or inside the messages of another call.
package final class HTTP2ServerTransport: ServerTransport {
    /// The observer's event for a client that TLS has rejected.
    package static let handshakeFailure = "TLS handshake failed"
    /// The observer's event for a call of a client that the `Screening` has refused.
    package static let refusedClient: String = "local client refused"

    package typealias Bytes = [UInt8]

    private enum Source {
        case listener(Socket, SocketPoller, TLSProvider?)
        case tunnel(HTTP2Tunnel)
    }

    private struct State {
        var isStopping = false
        var connections: [ObjectIdentifier: HTTP2Connection] = [:]
    }

    /// The calls in progress on one connection, and when their number last changed.
    private final class Activity: Sendable {
        private let state = Mutex((calls: 0, changed: ContinuousClock.now))

        var idleTime: Duration { state.withLock { $0.calls > 0 ? .zero : .now - $0.changed } }

        func add(calls: Int) { state.withLock { $0 = ($0.calls + calls, .now) } }
    }

    /// The time to wait for free descriptors before the next connection is accepted.
    private static let acceptBackoff = Duration.milliseconds(100)

    private let source: Source
    private let limits: HTTP2Limits
    private let lifetime: Lifetime?
    private let screening: Screening?
    private let observer: Observer
    private let accounts: Accounts
    private let table: ConnectionTable
    private let handles = CancellationHandles()
    private let state = Mutex(State())

    /// Returns the context for a new connection, so that certificates can be replaced.
    package typealias TLSProvider = @Sendable () -> TLSContext
    /// Returns when the connection of the client with a certificate must be closed; throws if the task is cancelled.
    package typealias Lifetime = @Sendable (ClientCertificate) async throws -> Void
    /// Returns why the client of an accepted socket gets nothing but health checks, or nil; may block its thread.
    package typealias Screening = @Sendable (_ socket: Int32) -> String?
    /// Receives a connection event, the client's address, and the reason.
    package typealias Observer = @Sendable (_ event: String, _ client: String, _ reason: String) -> Void

    /// Returns whom a client's connection is charged to, and the share of memory for its calls.
    package typealias Accounts = @Sendable (ClientCertificate?) -> (account: Account, memory: Share)

    /// Takes ownership of a listening socket and serves it.
    ///
    /// A socket that `isShared` with another process keeps listening there after the transport stops.
    package init(
        listening descriptor: Int32, isShared: Bool = false, tls: TLSProvider?, limits: HTTP2Limits = HTTP2Limits(),
        lifetime: Lifetime? = nil, screening: Screening? = nil,
        accounts: @escaping Accounts = { _ in (.root, .unlimited) }, observer: @escaping Observer = { _, _, _ in }
    ) throws(SocketError) {
        let poller = try SocketPoller()
        source = .listener(try Socket(descriptor, on: poller, isShared: isShared), poller, tls)
        self.limits = limits
        self.lifetime = lifetime
        self.screening = screening
        self.accounts = accounts
        self.observer = observer
        table = ConnectionTable(limits, observer: observer)
    }

    /// Serves the one client at the other end of a tunnel.
    package init(_ tunnel: HTTP2Tunnel) {
        source = .tunnel(tunnel)
        limits = tunnel.connection.limits
        lifetime = nil
        screening = nil
        accounts = { _ in (.root, .unlimited) }
        observer = { _, _, _ in }
        table = ConnectionTable(tunnel.connection.limits) { _, _, _ in }
    }

    package func listen(
        streamHandler: @escaping @Sendable (RPCStream<Inbound, Outbound>, ServerContext) async -> Void
    ) async throws {
        switch source {
        case .tunnel(let tunnel):
            guard add(tunnel.connection) else { return }
            await serve(tunnel.connection, peer: "tunnel", streamHandler)
            remove(tunnel.connection)
        case .listener(let socket, let poller, let tls):
            defer { socket.close() }
            try await withThrowingDiscardingTaskGroup { group in
                while let descriptor = try await accept(socket) {
                    guard let client = try? Socket(descriptor, on: poller) else { continue }
                    let entry = table.add(client)
                    group.addTask { await self.serve(client, entry, tls, streamHandler) }
                    // An evicted connection keeps its descriptor until its task has ended.
                    while table.isEvicting { try await Task.sleep(for: .milliseconds(1)) }
                }
            }
        }
    }

    package func beginGracefulShutdown() {
        let connections = state.withLock { state in
            state.isStopping = true
            return Array(state.connections.values)
        }
        if case .listener(let socket, _, let tls) = source {
            socket.close()
            // Connections that are still in their handshake cannot be sent a GOAWAY.
            while tls != nil, table.evictPending() != nil {}
        }
        for connection in connections { connection.beginShutdown() }
        handles.cancelAll()
    }

    /// Accepts the next client; nil after shutdown.
    private func accept(_ socket: Socket) async throws -> Int32? {
        while true {
            do {
                return try await socket.accept()
            } catch let error as SocketError where Self.isTransientAcceptError(error.number) {
                // Clients wait in the kernel's backlog until descriptors are free.
                observer("cannot accept a connection", "-", error.reason)
                table.evictPending()
                try await Task.sleep(for: Self.acceptBackoff)
            }
        }
    }

    private static func isTransientAcceptError(_ number: Int32) -> Bool {
        [EMFILE, ENFILE, ENOBUFS, ENOMEM, EPERM, EPROTO, ENETDOWN, EHOSTUNREACH, ENETUNREACH].contains(number)
    }

    private func serve(
        _ socket: Socket, _ entry: EvictionQueue.Entry, _ tls: TLSProvider?, _ handler: @escaping IncomingCall.Handler
    ) async {
        defer {
            socket.close()
            table.remove(entry)
        }
        socket.enableKeepalive()
        let peer = socket.peerName
        let refusal: String? = await refusal(of: socket)
        let channel = tls.map { TLSChannel(socket, $0(), name: nil) }
        if let channel { guard await performHandshake(channel, with: peer) else { return } }
        let certificate = channel?.peerCertificate
        let (account, memory) = accounts(certificate)
        guard channel == nil || table.establish(entry, for: account) else { return }
        var limits = limits
        limits.memory = memory
        limits.account = account
        if account.isUntrusted { limits.headerBytesMax = HTTP2Limits.untrustedHeaderBytesMax }
        let connection = HTTP2Connection(.server, limits: limits)
        let caller = channel?.peerCommonName.map { "CN=\(ClientIdentity.escaped($0)),\(peer)" } ?? socket.peerProcess
        connection.locked {
            connection.caller = caller
            connection.certificate = certificate
        }
        guard add(connection) else { return }
        defer { remove(connection) }
        let activity = Activity()
        async let _: Void = closeWhenIdle(connection, socket, activity)
        async let _: Void = close(socket, afterLifetimeOf: certificate)
        await withDiscardingTaskGroup { group in
            group.addTask {
                if let channel { await connection.run(over: channel) } else { await connection.run(over: socket) }
            }
            await serve(connection, peer: peer) { [table, observer] stream, context in
                if let refusal, context.descriptor.service.fullyQualifiedService != "grpc.health.v1.Health" {
                    observer(Self.refusedClient, peer, "it has no access to the socket")
                    guard let call = context.transportSpecific as? CallerConnection else { return }
                    return call.connection.finish(call.state, Status(code: .permissionDenied, message: refusal), [:])
                }
                guard table.establish(entry, for: account) else { return socket.close() }
                activity.add(calls: 1)
                await handler(stream, context)
                activity.add(calls: -1)
            }
        }
    }

    private func refusal(of socket: Socket) async -> String? {
        guard let screening else { return nil }
        do { return try await BlockingThread.run { screening(socket.descriptor) } } catch {
            return "the client could not be identified: \(error)"
        }
    }

    private func performHandshake(_ channel: TLSChannel<Socket>, with client: String) async -> Bool {
        do {
            try await withTimeout(HTTP2Limits.handshakeTimeout, orThrow: TLSError(reason: "timeout")) {
                try await channel.performHandshake()
            }
            return true
        } catch {
            // The TCP health checks of load balancers send nothing.
            if channel.hasReceived {
                observer(Self.handshakeFailure, client, (error as? TLSError)?.reason ?? "\(error)")
            }
            return false
        }
    }

    private func close(_ socket: Socket, afterLifetimeOf certificate: ClientCertificate?) async {
        guard let certificate, (try? await lifetime?(certificate)) != nil else { return }
        socket.close()
    }

    /// Sends GOAWAY after the idle timeout, and closes the socket if the client does not react.
    private func closeWhenIdle(_ connection: HTTP2Connection, _ socket: Socket, _ activity: Activity) async {
        guard let timeout = limits.idleTimeout else { return }
        while (try? await Task.sleep(for: max(.zero, timeout - activity.idleTime))) != nil {
            guard activity.idleTime >= timeout else { continue }
            connection.beginShutdown()
            try? await Task.sleep(for: HTTP2Limits.shutdownTimeout)
            if activity.idleTime >= timeout { return socket.close() }
        }
    }

    /// Serves a connection until it is closed and all its calls have ended.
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
