internal import FoundationEssentials
internal import GRPCCore
internal import GRPCProtobuf
internal import GRPCTransport
internal import Interfaces
internal import Protos
internal import SwiftProtobuf
internal import Tasks

/// A client's session, whose services are called through the tunnel that it opened with `Control.Session`.
final class TunneledSession: ClientSession {
    static let diffCopy = "/moby.filesync.v1.FileSync/DiffCopy"
    /// BuildKit's size limit for a secret.
    static let secretBytesMax = 500 << 10
    /// The timeout for a secret, credentials or an SSH agent; the client may consult a helper program or the user.
    static let responseTimeout = Duration.seconds(60)
    /// The idle timeout for file transfers; the client may walk many excluded files without sending any.
    static let filesTimeout = Duration.seconds(300)

    let id: String
    let sharedKey: String

    private let methods: Set<String>
    private let tunnel: SessionTransport
    let client: GRPCClient<HTTP2ClientTransport>
    private let closed = Promise<SessionError>()
    private let health: SessionHealth
    /// Work that outlives the call that started it, such as a forwarded agent connection.
    private let background: AsyncStream<@Sendable () async -> Void>
    private let backgroundStart: AsyncStream<@Sendable () async -> Void>.Continuation

    /// A session whose client serves `methods`, each as `/package.Service/Method`.
    init(
        id: String, sharedKey: String, methods: some Sequence<String>, tunnel: SessionTransport,
        health: SessionHealth = SessionHealth()
    ) {
        self.id = id
        self.sharedKey = sharedKey
        self.methods = Set(methods.map { $0.lowercased() })
        self.tunnel = tunnel
        self.health = health
        client = GRPCClient(transport: tunnel.transport)
        (background, backgroundStart) = AsyncStream.makeStream()
    }

    var transport: HTTP2ClientTransport { tunnel.transport }

    func serves(_ method: String) -> Bool { methods.contains(method.lowercased()) }

    func waitUntilClosed() async { _ = try? await closed.value }

    /// Runs the session until the client ends it; all calls in progress fail then.
    func run(
        from incoming: RPCAsyncSequence<SessionTransport.Message, any Error>,
        to outgoing: RPCWriter<SessionTransport.Message>
    ) async {
        await withDiscardingTaskGroup { group in
            group.addTask {
                await withDiscardingTaskGroup { works in
                    for await work in self.background { works.addTask { await work() } }
                    works.cancelAll()
                }
            }
            // A lost client looks like a finished one; whatever still needs it fails on its own.
            await carry(from: incoming, to: outgoing)
            // Set first, so that the calls that fail now can report the reason.
            closed.fulfil(.ended(id: id))
            tunnel.close()
            backgroundStart.finish()
            group.cancelAll()
        }
    }

    /// Pumps the tunnel until the client ends the session or fails its health checks.
    private func carry(
        from incoming: RPCAsyncSequence<SessionTransport.Message, any Error>,
        to outgoing: RPCWriter<SessionTransport.Message>
    ) async {
        await withTaskGroup(of: Void.self) { group in
            group.addTask { try? await self.tunnel.pump(from: incoming, to: outgoing) }
            group.addTask {
                guard let idleTime = try? await self.health.watch(self) else { return }
                self.closed.fulfil(.unresponsive(id: self.id, seconds: idleTime.components.seconds))
            }
            await group.next()
            group.cancelAll()
        }
    }

    /// Releases a session that was rejected before it ran.
    func discard() {
        closed.fulfil(.ended(id: id))
        backgroundStart.finish()
        tunnel.close()
    }

    /// Starts work that ends with the session at the latest.
    func runInBackground(_ work: @escaping @Sendable () async -> Void) { backgroundStart.yield(work) }

    /// Converts a call's error into the error for the build.
    func translated(_ error: any Error) -> any Error {
        if let reason = try? closed.outcome?.get() { return reason }
        guard let error = error as? RPCError else { return error }
        if error.code == .cancelled, Task.isCancelled { return CancellationError() }
        return SessionError.refused(error.message)
    }

    var callOptions: CallOptions {
        var options = CallOptions.defaults
        options.maxResponseMessageBytes = APIServer.messageBytesMax
        return options
    }

    /// Makes a unary call.
    ///
    /// Throws the client's `RPCError`.
    func call<Request: SwiftProtobuf.Message, Response: SwiftProtobuf.Message>(
        _ method: MethodDescriptor, _ request: Request, metadata: Metadata = [:]
    ) async throws -> Response {
        try await client.unary(
            request: ClientRequest(message: request, metadata: metadata), descriptor: method,
            serializer: ProtobufSerializer<Request>(), deserializer: ProtobufDeserializer<Response>(),
            options: callOptions
        ) { try $0.message }
    }

    /// Makes a server-streaming call.
    ///
    /// Throws the client's `RPCError`.
    func callStreaming<Request: SwiftProtobuf.Message, Response: SwiftProtobuf.Message>(
        _ method: MethodDescriptor, _ request: Request, metadata: Metadata,
        onResponse: @escaping @Sendable (Response) async throws -> Void
    ) async throws {
        try await client.serverStreaming(
            request: ClientRequest(message: request, metadata: metadata), descriptor: method,
            serializer: ProtobufSerializer<Request>(), deserializer: ProtobufDeserializer<Response>(),
            options: callOptions
        ) { response in
            for try await message in response.messages { try await onResponse(message) }
        }
    }
}

/// An HTTP/2 client connection whose bytes travel as the messages of another call.
///
/// Inside the tunnel, the client of `Control.Session` is the HTTP/2 server.
struct SessionTransport: Sendable {
    typealias Message = Moby_Buildkit_V1_BytesMessage

    /// The flow-control window inside the tunnel; Go also uses 1 MiB.
    static let windowBytes = 1 << 20

    let transport: HTTP2ClientTransport
    private let tunnel: HTTP2Tunnel

    /// Calls can be made immediately; they wait for `pump`.
    init() {
        var limits = HTTP2Limits()
        limits.windowBytes = Self.windowBytes
        limits.messageBytesMax = APIServer.messageBytesMax
        tunnel = HTTP2Tunnel(.client, limits: limits)
        transport = HTTP2ClientTransport(tunnel)
    }

    /// Ends all calls.
    func close() { tunnel.close(reason: "the session has ended") }

    /// Moves bytes until either side ends; `close` must follow.
    func pump(
        from incoming: RPCAsyncSequence<Message, any Error>, to outgoing: RPCWriter<Message>
    ) async throws {
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask {
                for try await message in incoming {
                    guard message.data.withUnsafeBytes({ tunnel.receive($0) }) else { return }
                }
            }
            group.addTask {
                while let bytes = await tunnel.nextOutput() {
                    try await outgoing.write(.with { $0.data = Data(bytes) })
                }
            }
            defer { group.cancelAll() }
            try await group.next()
        }
    }
}

/// Detects an unresponsive client by health checks through its session, with BuildKit's method and timing.
struct SessionHealth: Sendable {
    /// The header with which a client sets another timeout, in milliseconds; the minimum is one second.
    static let header = "x-buildkit-session-health-custom-timeout"
    private static let timeoutMin = Duration.seconds(1)

    var interval = Duration.seconds(5)
    /// The timeout of one check.
    ///
    /// It grows with the previous response time, to tolerate slow links.
    var timeout = Duration.seconds(15)
    /// The number of consecutive failed checks that ends the session.
    var failuresMax = 2

    init(metadata: Metadata = [:]) {
        guard let text = metadata[stringValues: Self.header].first(where: { _ in true }),
            let milliseconds = Int64(text), milliseconds > 0
        else { return }
        timeout = max(.milliseconds(milliseconds), Self.timeoutMin)
        interval = timeout
        failuresMax = 1
    }

    /// Checks until the client is unresponsive, and returns the time since its last response.
    func watch(_ session: TunneledSession) async throws -> Duration {
        let clock = ContinuousClock()
        var failures = 0
        var latest = Duration.zero
        var lastAnswer = clock.now
        while failures < failuresMax {
            try await clock.sleep(for: interval)
            let start = clock.now
            if try await answers(session, within: max(timeout, latest * 3 / 2)) {
                failures = 0
                lastAnswer = clock.now
            } else {
                failures += 1
            }
            latest = clock.now - start
        }
        return clock.now - lastAnswer
    }

    /// Whether the client responds at all, even with an error.
    ///
    /// A broken connection ends the session by itself.
    private func answers(_ session: TunneledSession, within timeout: Duration) async throws -> Bool {
        let answer: Void? = try await withTimeout(timeout) {
            do {
                let _: Grpc_Health_V1_HealthCheckResponse = try await session.call(
                    Grpc_Health_V1_Health.Method.Check.descriptor, Grpc_Health_V1_HealthCheckRequest())
            } catch is CancellationError {
                throw CancellationError()
            } catch {}
        }
        try Task.checkCancellation()
        return answer != nil
    }
}
