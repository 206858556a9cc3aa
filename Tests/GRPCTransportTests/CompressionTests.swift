import GRPCCore
import Testing

@testable import GRPCTransport

/// Requests from clients that compress their messages.
@Suite(.timeLimit(.minutes(1)))
struct CompressionTests {
    private static let hello = Array("hello, hello, hello".utf8)
    /// The same text as compressed by `gzip`.
    private static let helloInGzip: [UInt8] = [
        31, 139, 8, 0, 0, 0, 0, 0, 2, 3, 203, 72, 205, 201, 201, 215, 81, 200, 64, 162, 0, 159, 161, 202, 9, 19, 0, 0,
        0,
    ]
    /// 5,000 zeros.
    private static let zerosInGzip: [UInt8] = [
        31, 139, 8, 0, 0, 0, 0, 0, 2, 3, 237, 193, 49, 1, 0, 0, 0, 194, 160, 245, 79, 109, 10, 63, 160, 0, 0, 0, 0, 128,
        183, 1, 168, 14, 229, 216, 136, 19, 0, 0,
    ]

    @Test
    func `a compressed message is decompressed`() throws {
        #expect(try GzipMessage.inflated(Self.helloInGzip, bytesMax: 19) == Self.hello)
        #expect(
            try GzipMessage.inflated(Self.helloInGzip + Self.helloInGzip, bytesMax: 100) == Self.hello + Self.hello)
        #expect(
            try GzipMessage.inflated(Self.zerosInGzip, bytesMax: 5_000) == [UInt8](repeating: 0, count: 5_000))
    }

    @Test
    func `a message that decompresses beyond the limit is rejected`() {
        let tooLarge = RPCError(
            code: .resourceExhausted, message: "a compressed message is larger than the limit of 4999")
        #expect(throws: tooLarge) {
            try GzipMessage.inflated(Self.zerosInGzip, bytesMax: 4_999)
        }
    }

    @Test
    func `a message truncated at any point is rejected`() {
        for count in 0..<Self.helloInGzip.count {
            let truncated = RPCError(
                code: .internalError, message: "a compressed message is corrupt: unexpected end of data")
            #expect(throws: truncated) {
                try GzipMessage.inflated(Array(Self.helloInGzip.prefix(count)), bytesMax: 100)
            }
        }
        #expect(throws: RPCError.self) { try GzipMessage.inflated(Self.hello, bytesMax: 100) }
    }

    @Test
    func `calls may mix compressed and plain messages, and responses are plain`() async throws {
        try await EchoServer.run { server, _ in
            let client = try await FrameClient(server)
            try await client.send(
                .call("Echo", stream: 1, more: [("grpc-encoding", "gzip")]),
                Self.compressed(Self.helloInGzip, stream: 1), .message([1, 2], stream: 1),
                Self.compressed(Self.zerosInGzip, stream: 1, flags: Frame.endStream))
            let expected =
                Frame.message(Self.hello, stream: 1).payload + Frame.message([1, 2], stream: 1).payload
                + Frame.message([UInt8](repeating: 0, count: 5_000), stream: 1).payload
            var answer: [UInt8] = []
            while let frame = try await client.next(), answer.count < expected.count {
                if frame.kind == Frame.Kind.data.rawValue { answer += frame.payload }
            }
            #expect(answer == expected)
        }
    }

    @Test(arguments: [true, false])
    func `an unreadable message ends only its own call`(isDamaged: Bool) async throws {
        var limits = HTTP2Limits()
        limits.messageBytesMax = 1_000
        try await EchoServer.run(limits: limits) { server, _ in
            let client = try await FrameClient(server)
            let message = isDamaged ? Array(Self.helloInGzip.dropLast()) : Self.zerosInGzip
            try await client.send(
                .call("Echo", stream: 1, more: [("grpc-encoding", "gzip")]), Self.compressed(message, stream: 1))
            while let frame = try await client.next() {
                #expect(frame.kind != Frame.Kind.data.rawValue)
                if frame.kind == Frame.Kind.headers.rawValue, frame.flags & Frame.endStream != 0 { break }
            }
            try await client.send(.call("Echo", stream: 3), .message([7], stream: 3, flags: Frame.endStream))
            var answer: [UInt8] = []
            while answer.isEmpty, let frame = try await client.next() {
                if frame.kind == Frame.Kind.data.rawValue { answer = frame.payload }
            }
            #expect(answer == Frame.message([7], stream: 3).payload)
        }
    }

    @Test
    func `an unsupported encoding is rejected with a list of the supported ones`() {
        let fields = [
            HeaderField(":method", "POST"), HeaderField(":path", "/a.B/C"),
            HeaderField("content-type", "application/grpc"), HeaderField("grpc-encoding", "snappy"),
        ]
        guard case .refused(let answer) = RequestHead.read(fields) else {
            Issue.record("taken")
            return
        }
        #expect(answer["grpc-status"] == "12")
        #expect(answer["grpc-accept-encoding"] == "identity,gzip")
    }

    private static func compressed(_ bytes: [UInt8], stream: UInt32, flags: UInt8 = 0) -> Frame {
        Frame(.data, flags: flags, stream: stream, [1] + Frame.bytes(UInt32(bytes.count)) + bytes)
    }
}
