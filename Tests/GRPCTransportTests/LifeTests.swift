import GRPCCore
import GRPCTransport
import Synchronization
import Testing

/// The termination of calls and connections, and backpressure.
@Suite(.timeLimit(.minutes(1)))
struct LifeTests {
    @Test(arguments: [MethodDescriptor.hang, .deaf])
    func `a handler ends when its client cancels`(method: MethodDescriptor) async throws {
        let (events, happened) = AsyncStream<Bool>.makeStream()
        var limits = HTTP2Limits()
        limits.cancellationGracePeriod = .milliseconds(10)
        try await EchoServer.run(EchoService(hanging: { happened.yield($0) }), limits: limits) { server, _ in
            try await server.withClient { client in
                var event = events.makeAsyncIterator()
                await withThrowingTaskGroup(of: Void.self) { group in
                    group.addTask { _ = try await client.exchange(method, []) }
                    #expect(await event.next() == true)
                    group.cancelAll()
                    await #expect(throws: RPCError.self) { try await group.waitForAll() }
                }
                #expect(await event.next() == false)
                // The connection stays open.
                let answers = try await client.exchange(.echo, [[1]])
                #expect(answers == [[1]])
            }
        }
    }

    @Test
    func `a handler ends when its client's connection breaks`() async throws {
        let (events, happened) = AsyncStream<Bool>.makeStream()
        try await EchoServer.run(EchoService(hanging: { happened.yield($0) })) { server, _ in
            var event = events.makeAsyncIterator()
            var client: FrameClient? = try await FrameClient(server)
            try await client?.send(.call("Hang", stream: 1))
            #expect(await event.next() == true)
            client = nil
            #expect(await event.next() == false)
        }
    }

    @Test
    func `shutdown lets active calls finish and rejects new ones`() async throws {
        try await EchoServer.run { server, control in
            try await server.withClient { client in
                let (requested, requestSink) = AsyncStream<[UInt8]>.makeStream()
                let count = Mutex(0)
                try await client.bidirectionalStreaming(
                    request: StreamingClientRequest { writer in
                        for await message in requested { try await writer.write(message) }
                    },
                    descriptor: .echo, serializer: Raw(), deserializer: Raw(), options: .defaults
                ) { response in
                    requestSink.yield([1])
                    for try await _ in response.messages {
                        switch count.withLock({ count -> Int in
                            count += 1
                            return count
                        }) {
                        case 1:
                            control.beginGracefulShutdown()
                            // The active call keeps the connection open. After its end, the client would be stopped.
                            let error = await #expect(throws: RPCError.self) {
                                while !Task.isCancelled { _ = try await client.exchange(.echo, [[1]]) }
                            }
                            #expect(error?.code == .unavailable)
                            requestSink.yield([2])
                        case 2...100: requestSink.yield([3])
                        default: requestSink.finish()
                        }
                    }
                }
                #expect(count.withLock { $0 } == 101)
            }
        }
    }

    @Test
    func `a stalled reader blocks only its own call`() async throws {
        let written = Mutex(0)
        try await EchoServer.run(EchoService(wrote: { written.withLock { $0 += 1 } })) { server, _ in
            try await server.withClient { client in
                try await client.bidirectionalStreaming(
                    request: StreamingClientRequest { writer in try await writer.write([100]) },
                    descriptor: .bulk, serializer: Raw(), deserializer: Raw(), options: .defaults
                ) { response in
                    var messages = response.messages.makeAsyncIterator()
                    _ = try await messages.next()
                    // 20 MiB beside the 4 MiB that fill the window of the first call.
                    let beside = try await client.exchange(.bulk, [[20]])
                    #expect(beside.count == 20)
                    #expect(written.withLock { $0 } < 20 + 10)
                    var rest = 0
                    while try await messages.next() != nil { rest += 1 }
                    #expect(rest == 99)
                }
            }
        }
    }

    /// A whole window can arrive between a reader's check for a message and the start of its wait.
    @Test
    func `a stream of messages larger than the window never stalls`() async throws {
        var limits = HTTP2Limits()
        limits.windowBytes = 2 << 10
        let (near, far) = (HTTP2Tunnel(.client, limits: limits), HTTP2Tunnel(.server, limits: limits))
        let server = GRPCServer(transport: HTTP2ServerTransport(far), services: [EchoService()])
        let client = GRPCClient(transport: HTTP2ClientTransport(near))
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { try await server.serve() }
            for (from, to) in [(near, far), (far, near)] {
                group.addTask {
                    while let bytes = await from.nextOutput() { _ = bytes.withUnsafeBytes { to.receive($0) } }
                }
            }
            let messages = [[UInt8]](repeating: [UInt8](repeating: 2, count: 3 << 10), count: 10_000)
            #expect(try await client.exchange(.echo, messages).count == messages.count)
            for tunnel in [near, far] { tunnel.close(reason: "over") }
            try await group.waitForAll()
        }
    }

    @Test
    func `calls work through a tunnel`() async throws {
        let (near, far) = (HTTP2Tunnel(.client, limits: HTTP2Limits()), HTTP2Tunnel(.server, limits: HTTP2Limits()))
        let server = GRPCServer(transport: HTTP2ServerTransport(far), services: [EchoService()])
        let client = GRPCClient(transport: HTTP2ClientTransport(near))
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { try await server.serve() }
            for (from, to) in [(near, far), (far, near)] {
                group.addTask {
                    while let bytes = await from.nextOutput() { _ = bytes.withUnsafeBytes { to.receive($0) } }
                }
            }
            let messages = [[1], [UInt8](repeating: 2, count: 9 << 20), []]
            let answers = try await client.exchange(.echo, messages)
            #expect(answers == messages)
            far.close(reason: "over")
            near.close(reason: "the tunnel has ended")
            let error = await #expect(throws: RPCError.self) { try await client.exchange(.echo, []) }
            #expect(error?.message == "the tunnel has ended")
            try await group.waitForAll()
        }
    }
}
