import Foundation
import GRPCTransport

/// One HTTP/2 frame.
struct Frame {
    enum Kind: UInt8 {
        case data, headers, priority, reset, settings, pushPromise, ping, goAway, windowUpdate, continuation
    }

    static let endStream: UInt8 = 1
    static let acknowledgement: UInt8 = 1
    static let endHeaders: UInt8 = 4

    var kind: UInt8
    var flags: UInt8 = 0
    var stream: UInt32 = 0
    var payload: [UInt8] = []

    init(_ kind: Kind, flags: UInt8 = 0, stream: UInt32 = 0, _ payload: [UInt8] = []) {
        self.kind = kind.rawValue
        self.flags = flags
        self.stream = stream
        self.payload = payload
    }

    var bytes: [UInt8] {
        Frame.bytes(UInt32(payload.count)).dropFirst() + [kind, flags] + Frame.bytes(stream) + payload
    }

    /// Big-endian.
    static func bytes(_ number: UInt32) -> [UInt8] {
        (0..<4).map { UInt8(truncatingIfNeeded: number >> (24 - 8 * $0)) }
    }

    static func number(_ bytes: some Collection<UInt8>) -> UInt32 { bytes.reduce(0) { $0 << 8 | UInt32($1) } }

    /// The headers that begin a gRPC call, without compression.
    static func call(_ method: String, stream: UInt32, more: [(String, String)] = []) -> Frame {
        let fields =
            [
                (":method", "POST"), (":scheme", "http"), (":path", "/test.Echo/" + method),
                (":authority", "localhost"),
                ("content-type", "application/grpc"), ("te", "trailers"),
            ] + more
        return Frame(
            .headers, flags: endHeaders, stream: stream, fields.flatMap { literal($0.0) + literal($0.1, first: []) })
    }

    /// Encodes a string of fewer than 127 bytes as an HPACK literal without indexing.
    static func literal(_ text: String, first: [UInt8] = [0]) -> [UInt8] {
        first + [UInt8(text.utf8.count)] + text.utf8
    }

    static func message(_ bytes: [UInt8], stream: UInt32, flags: UInt8 = 0) -> Frame {
        Frame(.data, flags: flags, stream: stream, [0] + Frame.bytes(UInt32(bytes.count)) + bytes)
    }
}

/// A frame-level HTTP/2 client, for sending what a correct client never would.
// @unchecked: one task reads while another may send, and only reads touch `buffer` and `position`.
final class FrameClient: @unchecked Sendable {
    static let preface = Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8)

    private let socket: Socket
    private var buffer: [UInt8] = []
    private var position = 0

    init(_ server: EchoServer, opening: [UInt8]? = nil) async throws {
        socket = try await Socket.connect(path: server.path, within: .seconds(5), on: try SocketPoller())
        // A window of 1 GiB for streams and connection.
        let settings = Frame(.settings, [0, 4] + Frame.bytes(1 << 30))
        try await socket.write(
            opening ?? Self.preface + settings.bytes + Frame(.windowUpdate, Frame.bytes(1 << 30)).bytes)
    }

    deinit { socket.close() }

    func send(_ frames: Frame...) async throws { try await socket.write(frames.flatMap(\.bytes)) }

    func send(bytes: [UInt8]) async throws { try await socket.write(bytes) }

    /// The next frame; nil when the connection has ended.
    func next() async throws -> Frame? {
        guard let head = try await take(9) else { return nil }
        guard let payload = try await take(Int(Frame.number(head.prefix(3)))) else { return nil }
        var frame = Frame(.data, flags: head[4], stream: Frame.number(head[5...]), payload)
        frame.kind = head[3]
        return frame
    }

    /// Reads to the end and returns the code of the last GOAWAY, or nil if there was none.
    func farewell() async -> UInt32? {
        var code: UInt32?
        while let frame = try? await next() {
            if frame.kind == Frame.Kind.goAway.rawValue { code = Frame.number(frame.payload[4..<8]) }
        }
        return code
    }

    private func take(_ count: Int) async throws -> [UInt8]? {
        while buffer.count - position < count {
            guard let bytes = try await socket.read() else { return nil }
            buffer.removeFirst(position)
            position = 0
            buffer.append(contentsOf: bytes)
        }
        defer { position += count }
        return Array(buffer[position..<position + count])
    }
}

extension FrameClient {
    /// Reads until `isOver` returns true, responding to data with PINGs and window updates as Go's gRPC does.
    ///
    /// - Returns: The number of frames without content sent to the server, or nil if it closed the connection.
    func readLikeGo(until isOver: (Frame) async throws -> Bool) async throws -> Int? {
        var isPinging = false
        var count = 0
        while let frame = try await next() {
            switch Frame.Kind(rawValue: frame.kind) {
            case .settings where frame.flags & Frame.acknowledgement == 0:
                try await send(Frame(.settings, flags: Frame.acknowledgement))
            case .ping: isPinging = false
            case .goAway: return nil
            case .data where !frame.payload.isEmpty:
                let size = Frame.bytes(UInt32(frame.payload.count))
                try await send(Frame(.windowUpdate, size), Frame(.windowUpdate, stream: frame.stream, size))
                count += 2
                if !isPinging {
                    isPinging = true
                    count += 1
                    try await send(Frame(.ping, [2, 4, 16, 16, 9, 14, 7, 7]))
                }
            default: break
            }
            if try await isOver(frame) { return count }
        }
        return nil
    }
}
