internal import GRPCCore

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
                outbound: Outbound(wrapping: AnswerWriter(connection: connection, state: state)))
            await withTaskGroup(of: Void.self) { group in
                group.addTask { [context] in await handler(stream, context) }
                group.addTask {
                    for await _ in gone {}
                    try? await Task.sleep(for: connection.limits.cancellationGrace)
                }
                await group.next()
                group.cancelAll()
            }
        }
        // What has its status already stays as it is.
        connection.finish(state, Status(code: .unknown, message: "the call's handler gave no status"), [:])
    }
}
