internal import GRPCCore

/// Writes a server's response.
struct ResponseWriter: ClosableRPCWriterProtocol {
    let connection: HTTP2Connection
    let state: CallState

    func write(_ part: RPCResponsePart<[UInt8]>) async throws {
        switch part {
        case .metadata(let metadata):
            connection.respond(state, try ResponseHead.fields(metadata))
        case .message(let bytes): try await connection.send(CollectionOfOne(bytes), on: state)
        case .status(let status, let metadata): connection.finish(state, status, metadata)
        }
    }

    func write(contentsOf parts: some Sequence<RPCResponsePart<[UInt8]>>) async throws {
        let parts: [RPCResponsePart<[UInt8]>] = Array(parts)
        let messages: [[UInt8]] = parts.compactMap { if case .message(let bytes) = $0 { bytes } else { nil } }
        guard messages.count < parts.count else { return try await connection.send(messages, on: state) }
        for part in parts { try await write(part) }
    }

    /// The call is still open here only if its handler failed to send a status.
    func finish() async {
        connection.finish(state, Status(code: .unknown, message: "the handler returned no status"), [:])
    }

    func finish(throwing error: any Error) async {
        connection.abandon(state, RPCError(code: .internalError, message: "\(error)"))
    }
}

/// Writes a client's request.
struct RequestWriter: ClosableRPCWriterProtocol {
    let connection: HTTP2Connection
    let state: CallState
    let method: MethodDescriptor
    let scheme: String
    let authority: String

    func write(_ part: RPCRequestPart<[UInt8]>) async throws {
        switch part {
        case .metadata(let metadata):
            do {
                try connection.open(
                    state, try RequestHead.fields(for: method, scheme: scheme, authority: authority, metadata))
            } catch {
                connection.abandon(state, error)
                throw error
            }
        case .message(let bytes): try await connection.send(CollectionOfOne(bytes), on: state)
        }
    }

    func write(contentsOf parts: some Sequence<RPCRequestPart<[UInt8]>>) async throws {
        let parts: [RPCRequestPart<[UInt8]>] = Array(parts)
        let messages: [[UInt8]] = parts.compactMap { if case .message(let bytes) = $0 { bytes } else { nil } }
        guard messages.count < parts.count else { return try await connection.send(messages, on: state) }
        for part in parts { try await write(part) }
    }

    func finish() async { connection.finish(state) }

    func finish(throwing error: any Error) async {
        connection.abandon(state, error as? RPCError ?? RPCError(code: .unknown, message: "\(error)", cause: error))
    }
}

/// Adapts the parts received on a call to GRPCCore.
struct ReceivedParts<Element: Sendable>: AsyncSequence, Sendable {
    let connection: HTTP2Connection
    let state: CallState
    let element: @Sendable (ReceivedPart) -> Element?

    func makeAsyncIterator() -> AsyncIterator { AsyncIterator(parts: self) }

    struct AsyncIterator: AsyncIteratorProtocol {
        let parts: ReceivedParts

        mutating func next() async throws -> Element? { try await next(isolation: nil) }

        mutating func next(isolation actor: isolated (any Actor)?) async throws(any Error) -> Element? {
            while let part = try await parts.connection.next(on: parts.state) {
                if let element = parts.element(part) { return element }
            }
            return nil
        }
    }
}

extension ReceivedPart {
    var request: RPCRequestPart<[UInt8]>? {
        switch self {
        case .head(let metadata): .metadata(metadata)
        case .message(let bytes, _): .message(bytes)
        case .status: nil  // No client sends one.
        }
    }

    var response: RPCResponsePart<[UInt8]> {
        switch self {
        case .head(let metadata): .metadata(metadata)
        case .message(let bytes, _): .message(bytes)
        case .status(let status, let metadata): .status(status, metadata)
        }
    }
}
