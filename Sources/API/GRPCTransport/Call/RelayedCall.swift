package import GRPCCore

/// An incoming call of any method, whose messages a proxy passes on as bytes.
package struct RelayedCall: Sendable {
    package let method: MethodDescriptor
    /// The request's headers.
    package var metadata: Metadata
    package let caller: CallerConnection

    private var call: BulkCall { BulkCall(connection: caller.connection, state: caller.state) }

    /// Returns at least one message, or nil at the end of the request.
    package func receive() async throws(RPCError) -> [[UInt8]]? { try await call.receive() }

    /// Sends the response's headers, unless they were sent.
    package func respond(_ metadata: Metadata) throws(RPCError) {
        caller.connection.respond(caller.state, try ResponseHead.fields(metadata))
    }

    /// Sends messages of the response, once the send buffer has room.
    package func send(_ messages: [[UInt8]]) async throws(RPCError) {
        try respond([:])
        try await caller.connection.send(messages, on: caller.state)
    }

    /// Streams the request to a server and the response back, and returns the trailers.
    ///
    /// If one side breaks, the other is reset, so that it does not take a partial stream for a complete one.
    ///
    /// - Throws: the server's status, the error of either transport, or that of `inspect`, which gets each request message,
    ///   or of `inspectResponse`.
    package func relay(
        to server: HTTP2ClientTransport, inspect: @escaping @Sendable ([UInt8]) throws -> Void = { _ in },
        inspectResponse: @escaping @Sendable ([UInt8]) throws -> Void = { _ in }
    ) async throws -> Metadata {
        try await server.withBulkCall(method, metadata: metadata) { callee in
            try await withThrowingTaskGroup(of: Metadata?.self) { group in
                defer { group.cancelAll() }
                group.addTask {
                    while let messages = try await receive() {
                        try messages.forEach(inspect)
                        await callee.send(messages)
                    }
                    callee.connection.finish(callee.state)
                    return nil
                }
                group.addTask {
                    try await callee.readResponse(head: respond) { messages in
                        try messages.forEach(inspectResponse)
                        try await send(messages)
                    }
                }
                for try await case let trailers? in group { return trailers }
                return [:]
            }
        }
    }
}

extension BulkCall {
    /// Passes on the headers and the messages of the response, and returns its trailers.
    ///
    /// - Throws: the server's status, the transport error, or the errors of the closures.
    package func readResponse(
        head: (Metadata) throws -> Void, messages: ([[UInt8]]) async throws -> Void
    ) async throws -> Metadata {
        while let part = try await connection.next(on: state) {
            switch part {
            case .head(let metadata): try head(metadata)
            case .message(let first, _):
                try await messages(
                    [first] + connection.waitingMessages(on: state, bytesMax: Self.batchBytesMax - first.count))
            case .status(let status, let metadata):
                guard let code = RPCError.Code(status.code) else { return metadata }
                throw RPCError(code: code, message: status.message, metadata: metadata)
            }
        }
        throw RPCError(code: .unavailable, message: "the call has ended without a status")
    }

    /// Sends the only message of a request.
    package func request(_ message: [UInt8]) async {
        await send([message])
        connection.finish(state)
    }
}

extension HTTP2ServerTransport {
    /// Serves all methods with one handler, which returns the trailers or throws the status.
    package func serve(relaying handler: @escaping @Sendable (RelayedCall) async throws -> Metadata) async throws {
        try await listen { _, context in
            guard let caller = context.transportSpecific as? CallerConnection,
                case .head(let metadata)? = try? await caller.connection.next(on: caller.state)
            else { return }
            do {
                let call = RelayedCall(method: context.descriptor, metadata: metadata, caller: caller)
                caller.connection.finish(caller.state, Status(code: .ok, message: ""), try await handler(call))
            } catch {
                let error = error as? RPCError ?? RPCError(code: .unknown, message: "\(error)")
                caller.connection.finish(
                    caller.state, Status(code: Status.Code(error.code), message: error.message), error.metadata)
            }
        }
    }
}
