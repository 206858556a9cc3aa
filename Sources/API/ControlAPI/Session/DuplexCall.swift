internal import GRPCCore
internal import GRPCProtobuf
internal import Interfaces
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// A bidirectional streaming call, driven by one body that reads and writes.
///
/// Go servers send their headers with their first message, so a body that waited for the response would never write the
/// request that the server waits for. The body therefore runs concurrently with the response handler.
struct DuplexCall<Request: SwiftProtobuf.Message, Response: SwiftProtobuf.Message>: Sendable {
    /// The number of messages buffered for the body; further ones wait in HTTP/2's flow control.
    private static var responseBufferSize: Int { 16 }

    private let writer: RPCWriter<Request>
    /// The peer's messages; only one task may read them.
    let responses: BoundedChannel<Response>

    /// Writes a message, waiting for flow control.
    ///
    /// Throws if the peer has ended the call; its status has the reason.
    func send(_ message: Request) async throws { try await send([message]) }

    func send(_ messages: [Request]) async throws {
        do {
            try await writer.write(contentsOf: messages)
        } catch {
            throw StreamClosed(cause: error)
        }
    }

    /// Returns the next message; nil when the peer has finished.
    func receive() async throws -> Response? { try await responses.next() }

    /// Runs the call until the body has ended and the peer has sent its status.
    ///
    /// Throws the body's error, or the peer's status as `RPCError`. After a successful body, the status is thrown only
    /// if `needsStatus`.
    static func run<Value: Sendable>(
        _ method: MethodDescriptor, on session: TunneledSession, metadata: Metadata = [:], needsStatus: Bool = true,
        _ body: @escaping @Sendable (DuplexCall) async throws -> Value
    ) async throws -> Value {
        let responses = BoundedChannel<Response>(capacity: responseBufferSize)
        let outcome = Promise<Value>()
        let request = StreamingClientRequest<Request>(metadata: metadata) { writer in
            // Messages that arrive after the body has ended are dropped, so that they do not block the response.
            defer { responses.finish() }
            do {
                outcome.fulfil(try await body(DuplexCall(writer: writer, responses: responses)))
            } catch let error as StreamClosed {
                // Rethrowing would reset the stream, possibly before its status was read.
                outcome.fail(error)
            } catch {
                outcome.fail(error)
                throw error
            }
        }
        do {
            return try await session.client.bidirectionalStreaming(
                request: request, descriptor: method, serializer: ProtobufSerializer<Request>(),
                deserializer: ProtobufDeserializer<Response>(), options: session.callOptions
            ) { response in
                do {
                    for try await message in response.messages { try await responses.send(message) }
                    responses.finish()
                } catch {
                    responses.finish(throwing: error)
                    throw error
                }
                return try await outcome.value
            }
        } catch {
            switch outcome.outcome {
            case .success(let value) where !needsStatus: return value
            // The status that broke a stream is more informative than its effect on the body.
            case .failure(let cause) where isOwn(cause): throw cause
            case .failure(let closed as StreamClosed) where error is StreamClosed: throw closed.cause
            default: throw error
            }
        }
    }

    /// Whether an error comes from the body and not from the stream.
    private static func isOwn(_ error: any Error) -> Bool {
        !(error is StreamClosed || error is RPCError || error is CancellationError)
    }
}

/// The body wrote to a call that the peer had ended.
private struct StreamClosed: Error {
    /// The stream's error, which matters only if the peer ended the call with a success status.
    let cause: any Error
}

/// Splits writes into chunks that fit a message.
struct ChunkingSink: ByteSink {
    let pieceBytesMax: Int
    let send: @Sendable (ArraySlice<UInt8>) async throws -> Void

    func write(_ bytes: [UInt8]) async throws {
        var rest = bytes[...]
        while !rest.isEmpty {
            try await send(rest.prefix(pieceBytesMax))
            rest = rest.dropFirst(pieceBytesMax)
        }
    }
}

/// Joins small writes, such as the headers and files of an archive, into full messages.
final class BufferedSink: ByteSink {
    private let sink: ChunkingSink
    private let buffer: Mutex<[UInt8]> = Mutex([])

    init(_ sink: ChunkingSink) { self.sink = sink }

    func write(_ bytes: [UInt8]) async throws {
        let count: Int = buffer.withLock { buffer in
            if buffer.isEmpty { buffer = bytes } else { buffer += bytes }
            return buffer.count
        }
        if count >= sink.pieceBytesMax * 3 / 4 { try await flush() }
    }

    func flush() async throws { try await sink.write(buffer.withLock { exchange(&$0, with: []) }) }
}
