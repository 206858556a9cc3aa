internal import Admission
internal import FoundationEssentials
internal import GRPCCore
internal import GRPCProtobuf
internal import GRPCTransport
internal import Interfaces
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// A client's session, whose services are called through the tunnel that it opened with `Control.Session`.
///
/// Inside the tunnel, the client of `Control.Session` is the HTTP/2 server.
final class TunneledSession: ClientSession {
    typealias Message = Moby_Buildkit_V1_BytesMessage

    /// The initial flow-control window inside the tunnel.
    private static let windowBytes = 1 << 20
    /// BuildKit's size limit for a secret.
    static let secretBytesMax = 500 << 10
    /// The timeout for a secret, credentials or an SSH agent; the client may consult a helper program or the user.
    static let responseTimeout = Duration.seconds(60)
    /// The idle timeout for file transfers; the client may walk many excluded files without sending any.
    static let filesTimeout = Duration.seconds(300)

    let id: String
    let sharedKey: String

    private let methods: Set<String>
    private let tunnel: HTTP2Tunnel
    let transport: HTTP2ClientTransport
    let client: GRPCClient<HTTP2ClientTransport>
    /// The responses to `pin`, by the hash of the name.
    let pins = Mutex<[Digest: String]>([:])
    let recentCredentials: RecentAnswers<RegistryCredentials?> = RecentAnswers()
    let recentAuthorities: RecentAnswers<Digest?> = RecentAnswers()
    /// The token servers that the client cannot reach, so that it waits for each only once.
    let unreachableRealms: Mutex<Set<String>> = Mutex([])
    private let closed = Promise<SessionError>()
    /// Fulfilled if the session ends because its client has stopped answering.
    let unresponsive: Promise<SessionError> = Promise()
    private let health: SessionHealth
    /// Work that outlives the call that started it, such as a forwarded agent connection.
    private let background: AsyncStream<@Sendable () async -> Void>
    private let backgroundStart: AsyncStream<@Sendable () async -> Void>.Continuation

    /// Creates the session that the headers of `Control.Session` describe.
    ///
    /// Calls can be made immediately; they wait for `run`.
    init(id: String, headers: Metadata, memory: Share) {
        self.id = id
        sharedKey = headers[stringValues: "x-docker-expose-session-sharedkey"].first { _ in true } ?? ""
        methods = Set(headers[stringValues: "x-docker-expose-session-grpc-method"].map { $0.lowercased() })
        health = SessionHealth(metadata: headers)
        var limits = APIServer.limits
        limits.windowBytes = Self.windowBytes
        limits.memory = memory
        tunnel = HTTP2Tunnel(.client, limits: limits)
        transport = HTTP2ClientTransport(tunnel)
        client = GRPCClient(transport: transport)
        (background, backgroundStart) = AsyncStream.makeStream()
    }

    func serves(_ method: String) -> Bool { methods.contains(method.lowercased()) }

    func waitUntilClosed() async { _ = try? await closed.value }

    /// Runs the session until the client ends it; all calls in progress fail then.
    func run(from incoming: RPCAsyncSequence<Message, any Error>, to outgoing: RPCWriter<Message>) async {
        await withDiscardingTaskGroup { group in
            group.addTask {
                await withDiscardingTaskGroup { works in
                    for await work in self.background { works.addTask { await work() } }
                    works.cancelAll()
                }
            }
            // A lost client looks like a finished one; whatever still needs it fails on its own.
            try? await firstToEnd {
                try await self.pump(from: incoming, to: outgoing)
            } or: {
                let seconds = try await self.health.watch(self).components.seconds
                let error: SessionError = SessionError(
                    "the client of session \(self.id) is unresponsive: "
                        + "it has not answered health checks for \(seconds) s")
                self.closed.fulfil(error)
                self.unresponsive.fulfil(error)
            }
            close()
            group.cancelAll()
        }
    }

    /// Moves the tunnel's bytes until either side ends.
    private func pump(
        from incoming: RPCAsyncSequence<Message, any Error>, to outgoing: RPCWriter<Message>
    ) async throws {
        try await firstToEnd { [tunnel] in
            for try await message in incoming {
                guard message.data.withUnsafeBytes({ tunnel.receive($0) }) else { return }
            }
        } or: { [tunnel] in
            while let bytes = await tunnel.nextOutput() { try await outgoing.write(.with { $0.data = Data(bytes) }) }
        }
    }

    /// Ends all calls and the background work.
    func close() {
        // Set first, so that the calls that fail now can report the reason.
        closed.fulfil(SessionError("the client's session \(id) ended before the build did"))
        tunnel.close(reason: "the session has ended")
        backgroundStart.finish()
    }

    /// Starts work that ends with the session at the latest.
    func runInBackground(_ work: @escaping @Sendable () async -> Void) { backgroundStart.yield(work) }

    /// Converts a call's error into the error for the build.
    func translated(_ error: any Error) -> any Error {
        if let reason = try? closed.outcome?.get() { return reason }
        guard let error = error as? RPCError else { return error }
        if error.code == .cancelled, Task.isCancelled { return CancellationError() }
        return SessionError(error.message)
    }

    /// Runs calls to the client, and throws their errors `translated`.
    func translatingErrors<Value>(_ body: () async throws -> Value) async throws -> Value {
        do { return try await body() } catch { throw translated(error) }
    }

    /// Also returns `fallback` if the client responds with one of `codes`.
    func translatingErrors<Value>(
        returning fallback: Value, for codes: [RPCError.Code], _ body: () async throws -> Value
    ) async throws -> Value {
        do { return try await body() } catch {
            guard let code = (error as? RPCError)?.code, codes.contains(code) else { throw translated(error) }
            return fallback
        }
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

    init(metadata: Metadata) {
        guard let text = metadata[stringValues: Self.header].first(where: { _ in true }),
            let milliseconds = Int64(text), milliseconds > 0
        else { return }
        // Timers count nanoseconds in 64 bits.
        timeout = max(.milliseconds(Int32(clamping: milliseconds)), Self.timeoutMin)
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
