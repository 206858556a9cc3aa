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

    /// Runs the handler until it has answered.
    ///
    /// When the client cancels the call or goes away, the handler is told by its context, and its task is cancelled a little
    /// later: who knows why it ends can end in order.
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
            context.transportSpecific = CallerConnection(connection: connection)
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
        // What has its status already stays as it is.
        connection.finish(state, Status(code: .unknown, message: "the handler returned no status"), [:])
    }
}

/// The handles of a server's calls under way, to tell them that it shuts down.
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

/// The connection on which a call came; a server's handlers find it in `ServerContext.transportSpecific`.
package struct CallerConnection: ServerContext.TransportSpecific {
    let connection: HTTP2Connection

    /// Equal for all calls of one connection, and no other connection's while this value lives.
    package var id: ObjectIdentifier { ObjectIdentifier(connection) }

    /// The user and process behind a Unix socket, or the name in the certificate and the address; nil for plain TCP.
    package var caller: String? { connection.locked { connection.caller } }

    /// Whether more calls may come.
    package var isOpen: Bool { connection.locked { connection.closing == nil } }

    /// Tells the client to make its next calls on a new connection; those under way go on.
    package func sendGoAway() { connection.beginShutdown() }
}
