import GRPCCore
import GRPCTransport
import Testing

/// An attack closes its own connection with a reason, and affects no other.
@Suite(.timeLimit(.minutes(1)))
struct HostileClientTests {
    struct Attack: Sendable, CustomTestStringConvertible {
        let testDescription: String
        /// The error code of the server's GOAWAY.
        let code: UInt32
        let run: @Sendable (FrameClient) async throws -> Void
    }

    private static let protocolError: UInt32 = 1
    private static let frameSizeError: UInt32 = 6
    private static let compressionError: UInt32 = 9
    private static let calm: UInt32 = 11

    static let attacks = [
        Attack(testDescription: "PINGs without end", code: calm) { client in
            let many = (0..<1_000).flatMap { _ in Frame(.ping, [0, 0, 0, 0, 0, 0, 0, 0]).bytes }
            while true { try await client.send(bytes: many) }
        },
        Attack(testDescription: "empty DATA frames without end", code: calm) { client in
            try await client.send(.call("Echo", stream: 1))
            let many = (0..<1_000).flatMap { _ in Frame(.data, stream: 1).bytes }
            while true { try await client.send(bytes: many) }
        },
        Attack(testDescription: "calls that are reset at once", code: calm) { client in
            for stream in stride(from: UInt32(1), to: 100_001, by: 2) {
                try await client.send(.call("Hang", stream: stream), Frame(.reset, stream: stream, Frame.bytes(8)))
            }
        },
        Attack(testDescription: "one list of headers without end", code: protocolError) { client in
            var first = Frame.call("Echo", stream: 1)
            first.flags = 0
            try await client.send(first)
            let field = Frame.literal("x") + Frame.literal(String(repeating: "y", count: 100), first: [])
            while true { try await client.send(Frame(.continuation, stream: 1, field)) }
        },
        Attack(testDescription: "a frame larger than allowed", code: frameSizeError) { client in
            try await client.send(Frame(.data, stream: 1, [UInt8](repeating: 0, count: 1 << 20)))
        },
        Attack(testDescription: "data on a stream that nobody opened", code: protocolError) { client in
            try await client.send(Frame(.data, stream: 7, [1]))
        },
        Attack(testDescription: "headers that are no HPACK", code: compressionError) { client in
            try await client.send(Frame(.headers, flags: Frame.endHeaders, stream: 1, [255, 255, 255, 255, 255, 255]))
        },
    ]

    @Test(arguments: attacks)
    func `an attack closes only its own connection`(attack: Attack) async throws {
        try await EchoServer.run { server, _ in
            try await server.withClient { neighbour in
                let attacker = try await FrameClient(server)
                // Reads during the attack: the server gives up on a GOAWAY that a full socket holds back.
                async let farewell = attacker.farewell()
                try? await attack.run(attacker)
                let code = await farewell
                #expect(code == attack.code)
                let answers = try await neighbour.exchange(.echo, [[1, 2]])
                #expect(answers == [[1, 2]])
            }
        }
    }

    @Test
    func `an HTTP/1 request closes the connection`() async throws {
        try await EchoServer.run { server, _ in
            let client = try await FrameClient(server, opening: Array("GET / HTTP/1.1\r\nHost: x\r\n\r\n".utf8))
            _ = await client.farewell()
        }
    }

    @Test
    func `the server keeps serving after connections that close in the middle of a request`() async throws {
        try await EchoServer.run { server, _ in
            let whole =
                FrameClient.preface + Frame(.settings).bytes + Frame.call("Echo", stream: 1).bytes
                + Frame.message([1, 2, 3], stream: 1, flags: Frame.endStream).bytes
            for count in stride(from: 0, to: whole.count, by: 3) {
                _ = try await FrameClient(server, opening: Array(whole.prefix(count)))
            }
            try await server.withClient { client in
                let answers = try await client.exchange(.echo, [[1]])
                #expect(answers == [[1]])
            }
        }
    }

    @Test
    func `an oversized header list fails only its own call`() async throws {
        var limits = HTTP2Limits()
        limits.headerBytesMax = 4_096
        try await EchoServer.run(limits: limits) { server, _ in
            try await server.withClient { client in
                await #expect(throws: RPCError.self) {
                    try await client.exchange(
                        .echo, [[1]], metadata: ["x-long": .string(String(repeating: "a", count: 5_000))])
                }
                let answers = try await client.exchange(.echo, [[1]])
                #expect(answers == [[1]])
            }
        }
    }

    @Test
    func `an oversized message is rejected with its size and the limit`() async throws {
        var limits = HTTP2Limits()
        limits.messageBytesMax = 1_000
        try await EchoServer.run(limits: limits) { server, _ in
            try await server.withClient { client in
                let error = await #expect(throws: RPCError.self) {
                    try await client.exchange(.echo, [[UInt8](repeating: 0, count: 1_001)])
                }
                #expect(error?.code == .resourceExhausted)
                #expect(error?.message == "a message of 1001 bytes is larger than the limit of 1000")
            }
        }
    }
}
