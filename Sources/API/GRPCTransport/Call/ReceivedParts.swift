internal import GRPCCore

/// What arrives on a call, as GRPCCore wants it.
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
