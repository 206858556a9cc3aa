import GRPCTransport
import Testing

/// The behaviour of Go's clients in large builds, which other servers mistake for an attack.
@Suite(.timeLimit(.minutes(1)))
struct HonestClientTests {
    @Test
    func `200 MB arrive at a client that responds with PINGs and window updates`() async throws {
        try await EchoServer.run { server, _ in
            let client = try await FrameClient(server)
            try await client.send(.call("Bulk", stream: 1), .message([200], stream: 1, flags: Frame.endStream))
            var bytes = 0
            let control = try await client.readLikeGo { frame in
                if frame.kind == Frame.Kind.data.rawValue { bytes += frame.payload.count }
                return frame.stream == 1 && frame.flags & Frame.endStream != 0
            }
            #expect(bytes == 200 * (5 + 1 << 20))
            #expect(try #require(control) > 10_000)
        }
    }

    @Test
    func `5,000 small responses with a PING each do not close the connection`() async throws {
        try await EchoServer.run { server, _ in
            let client = try await FrameClient(server)
            try await client.send(.call("Echo", stream: 1), .message([0], stream: 1))
            var answers = 0
            let control = try await client.readLikeGo { frame in
                guard frame.kind == Frame.Kind.data.rawValue, !frame.payload.isEmpty else { return false }
                answers += 1
                if answers < 5_000 { try await client.send(.message([1], stream: 1)) }
                return answers == 5_000
            }
            #expect(try #require(control) > 10_000)
        }
    }

    @Test
    func `thousands of calls may be reset after their responses started`() async throws {
        try await EchoServer.run { server, _ in
            let client = try await FrameClient(server)
            var stream: UInt32 = 1
            try await client.send(.call("Hang", stream: stream))
            let control = try await client.readLikeGo { frame in
                guard frame.kind == Frame.Kind.headers.rawValue else { return false }
                try await client.send(Frame(.reset, stream: stream, Frame.bytes(8)))
                stream += 2
                try await client.send(.call("Hang", stream: stream))
                return stream > 2 * 3_000
            }
            #expect(control != nil)
        }
    }
}
