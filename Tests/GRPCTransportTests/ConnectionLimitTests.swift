import GRPCCore
import GRPCTransport
import Testing

@Suite(.timeLimit(.minutes(1))) struct ConnectionLimitTests {
    @Test func `silent connections evict each other, and never a client that has made a call`() async throws {
        var limits = HTTP2Limits()
        limits.pendingConnectionsMax = 2
        try await EchoServer.run(limits: limits) { server, _ in
            try await server.withClient { client in
                _ = try await client.exchange(.echo, [[1]])
                let start = ContinuousClock.now
                var silent: [FrameClient] = []
                for _ in 0..<5 { silent.append(try await FrameClient(server, opening: [])) }
                for evicted in silent.prefix(3) { _ = await evicted.farewell() }
                // The timeout for the first byte would end them after 20 s.
                #expect(start.duration(to: .now) < .seconds(15))
                #expect(try await client.exchange(.echo, [[2]]) == [[2]])
            }
        }
    }

    @Test func `a client beyond the limit is refused`() async throws {
        var limits = HTTP2Limits()
        limits.connectionsMax = 1
        try await EchoServer.run(limits: limits) { server, _ in
            try await server.withClient { first in
                _ = try await first.exchange(.echo, [[1]])
                await #expect(throws: (any Error).self) {
                    try await server.withClient { try await $0.exchange(.echo, [[2]]) }
                }
                #expect(try await first.exchange(.echo, [[3]]) == [[3]])
            }
        }
    }

    @Test func `the idle timeout closes a connection without calls, and not one with a silent call`() async throws {
        var limits = HTTP2Limits()
        limits.idleTimeout = .milliseconds(500)
        try await EchoServer.run(limits: limits) { server, _ in
            let busy = try await FrameClient(server)
            try await busy.send(.call("Echo", stream: 1))
            let idle = try await FrameClient(server)
            #expect(await idle.farewell() == 0)
            try await busy.send(.message([7], stream: 1))
            // `readLikeGo` returns nil if the server has sent GOAWAY.
            #expect(try await busy.readLikeGo { $0.kind == Frame.Kind.data.rawValue } != nil)
        }
    }
}
