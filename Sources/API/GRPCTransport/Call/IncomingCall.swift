package import Authorization
package import ClusterModel
internal import GRPCCore
internal import Synchronization

/// A call that a client has opened.
struct IncomingCall: Sendable {
    typealias Inbound = RPCAsyncSequence<RPCRequestPart<[UInt8]>, any Error>
    typealias Outbound = RPCWriter<RPCResponsePart<[UInt8]>>.Closable
    typealias Handler = @Sendable (RPCStream<Inbound, Outbound>, ServerContext) async -> Void

    let method: MethodDescriptor
    let state: CallState
    let connection: HTTP2Connection

    /// Runs the handler until it has responded.
    ///
    /// If the client cancels or disconnects, the handler's context is cancelled first and its task after a grace
    /// period, so that the handler can shut down cleanly.
    func run(_ handler: @escaping Handler, peer: String, handles: CancellationHandles) async {
        let (gone, leave) = AsyncStream<Never>.makeStream()
        await withServerContextRPCCancellationHandle { handle in
            let id = handles.add(handle)
            defer { handles.remove(id) }
            connection.onCancel(of: state) {
                handle.cancel()
                leave.finish()
            }
            var context = ServerContext(
                descriptor: method, remotePeer: peer, localPeer: "peerbuild", cancellation: handle)
            context.transportSpecific = CallerConnection(connection: connection, state: state)
            let stream = RPCStream(
                descriptor: method,
                inbound: Inbound(wrapping: ReceivedParts(connection: connection, state: state) { $0.request }),
                outbound: Outbound(wrapping: ResponseWriter(connection: connection, state: state)))
            await withTaskGroup(of: Void.self) { group in
                group.addTask { [context] in await handler(stream, context) }
                group.addTask {
                    for await _ in gone {}
                    try? await Task.sleep(for: connection.limits.cancellationGracePeriod)
                }
                await group.next()
                group.cancelAll()
            }
        }
        // No effect if the call already has a status.
        connection.finish(state, Status(code: .unknown, message: "the handler returned no status"), [:])
    }
}

/// The cancellation handles of a server's active calls, used to notify them of shutdown.
final class CancellationHandles: Sendable {
    private struct State {
        var handles: [UInt64: ServerContext.RPCCancellationHandle] = [:]
        var lastID: UInt64 = 0
        var isCancelled = false
    }

    private let state = Mutex(State())

    func add(_ handle: ServerContext.RPCCancellationHandle) -> UInt64 {
        let (id, isCancelled) = state.withLock { state in
            state.lastID += 1
            state.handles[state.lastID] = handle
            return (state.lastID, state.isCancelled)
        }
        if isCancelled { handle.cancel() }
        return id
    }

    func remove(_ id: UInt64) { state.withLock { _ = $0.handles.removeValue(forKey: id) } }

    func cancelAll() {
        let handles = state.withLock { state in
            state.isCancelled = true
            return Array(state.handles.values)
        }
        for handle in handles { handle.cancel() }
    }
}

/// The connection on which a call arrived.
///
/// Handlers find it in `ServerContext.transportSpecific`.
package struct CallerConnection: ServerContext.TransportSpecific {
    let connection: HTTP2Connection
    let state: CallState
    /// The authorized client; nil until an interceptor has set it.
    package var identity: ClientIdentity?
    /// The builds that the authorized client may see.
    package var viewer: BuildViewer?

    /// Identifies the connection for as long as this value lives.
    package var id: ObjectIdentifier { ObjectIdentifier(connection) }

    /// The user and process behind a Unix socket, or the name in the certificate and the address; nil for plain TCP.
    package var caller: String? { connection.locked { connection.caller } }

    /// The client's verified certificate; nil if the listener asks for none.
    package var certificate: ClientCertificate? { connection.locked { connection.certificate } }

    /// Whether a build runs on the connection, or ran within the last minute, in which clients read its record.
    package var isBuilding: Bool {
        connection.locked {
            connection.builds.running > 0 || connection.builds.changed.map { .now - $0 < .seconds(60) } == true
        }
    }

    /// Counts the builds that start or end on the connection.
    package func add(builds: Int) {
        connection.locked { connection.builds = (connection.builds.running + builds, .now) }
    }

    /// Whether the connection still accepts calls.
    package var isOpen: Bool { connection.locked { connection.closing == nil } }

    /// Returns when the connection has ended, or the task is cancelled.
    package func waitUntilClosed() async { await connection.waitUntilClosed() }

    /// Tells the client to use a new connection for further calls.
    ///
    /// Active calls continue.
    package func sendGoAway() { connection.beginShutdown() }
}
