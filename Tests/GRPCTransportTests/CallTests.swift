import GRPCCore
import GRPCTransport
import Testing

@Suite(.timeLimit(.minutes(1)))
struct CallTests {
    @Test
    func `messages of every size are echoed in order`() async throws {
        try await EchoServer.run { server, _ in
            try await server.withClient { client in
                let messages = [0, 1, 5, 16_379, 16_384, 70_000, 5 << 20, 3].enumerated().map { index, size in
                    [UInt8](repeating: UInt8(index), count: size)
                }
                let answers = try await client.exchange(.echo, messages)
                #expect(answers == messages)
            }
        }
    }

    @Test
    func `a status carries its message and details`() async throws {
        try await EchoServer.run { server, _ in
            try await server.withClient { client in
                let error = await #expect(throws: RPCError.self) { try await client.exchange(.fail, [[1]]) }
                #expect(error?.code == .notFound)
                #expect(error?.message == "100 % of »nothing«\n")
                #expect(error.map { Array($0.metadata[binaryValues: "grpc-status-details-bin"]) } == [[0, 255, 7]])
            }
        }
    }

    @Test
    func `a bulk call receives several windows of messages in order, and then their end or status`() async throws {
        try await EchoServer.run { server, _ in
            try await server.withBulkCall(.many) { call in
                let requested = (0..<10_000).map { UInt8($0 % 251) }
                await call.send([Array(requested[..<1]), Array(requested[1...])])
                var answers: [UInt8?] = []
                while answers.count < requested.count, let batch = try await call.receive() {
                    answers += batch.map(\.last)
                }
                #expect(answers == requested)
                call.finish()
                #expect(try await call.receive() == nil)
            }
            try await server.withBulkCall(.fail) { call in
                await call.send([[1]])
                let error = await #expect(throws: RPCError.self) { try await call.receive() }
                #expect(error?.message == "100 % of »nothing«\n")
            }
        }
    }

    @Test
    func `calls run concurrently on one connection`() async throws {
        try await EchoServer.run { server, _ in
            try await server.withClient { client in
                try await withThrowingTaskGroup(of: Int.self) { group in
                    for index in 0..<300 {
                        group.addTask {
                            try await client.exchange(.many, [[UInt8](repeating: UInt8(index % 256), count: 50)]).count
                        }
                    }
                    for try await count in group { #expect(count == 50) }
                }
            }
        }
    }

    @Test
    func `a response may arrive before the request has ended`() async throws {
        try await EchoServer.run { server, _ in
            try await server.withClient { client in
                let large = [[UInt8]](repeating: [UInt8](repeating: 1, count: 1 << 20), count: 20)
                let early = try await client.exchange(.hasty, large)
                #expect(early == [[1]])
                let next = try await client.exchange(.echo, [[2]])
                #expect(next == [[2]])
            }
        }
    }
}
