internal import Tasks
internal import Testing

@Suite struct BoundedChannelTests {
    private struct Failure: Error {}

    private func send(_ numbers: Range<Int>, to channel: BoundedChannel<Int>) async throws {
        for number in numbers {
            let isTaken = try await channel.send(number)
            #expect(isTaken)
        }
        channel.finish()
    }

    @Test(arguments: [1, 3]) func `elements are received in order until the channel finishes`(
        capacity: Int
    ) async throws {
        let channel = BoundedChannel<Int>(capacity: capacity)
        async let sent: Void = send(0..<200, to: channel)
        var received: [Int] = []
        for try await number in channel { received.append(number) }
        try await sent
        #expect(received == Array(0..<200))
        #expect(try await channel.next() == nil)
    }

    @Test func `takeAll returns the buffered elements and unblocks the sender`() async throws {
        let channel = BoundedChannel<Int>(capacity: 2)
        try await channel.send(1)
        try await channel.send(2)
        async let third = channel.send(3)
        #expect(try await channel.takeAll()?.prefix(2) == [1, 2])
        #expect(try await third)
        channel.finish()
        #expect(try await channel.send(4) == false)
    }

    @Test func `buffered elements are received before the finishing error`() async throws {
        let channel = BoundedChannel<Int>(capacity: 1)
        try await channel.send(1)
        channel.finish(throwing: Failure())
        channel.finish()
        #expect(try await channel.next() == 1)
        await #expect(throws: Failure.self) { try await channel.next() }
    }

    @Test func `finishing the channel unblocks a waiting sender`() async throws {
        let channel = BoundedChannel<Int>(capacity: 1)
        try await channel.send(1)
        async let second = channel.send(2)
        channel.finish()
        #expect(try await second == false)
    }

    @Test func `cancellation unblocks a waiting sender or receiver`() async throws {
        let channel = BoundedChannel<Int>(capacity: 1)
        await withTaskGroup(of: Bool.self) { group in
            group.addTask {
                do { return try await channel.next() == nil } catch { return error is CancellationError }
            }
            group.cancelAll()
            #expect(await group.next() == true)
        }
        try await channel.send(1)
        await withTaskGroup(of: Bool.self) { group in
            group.addTask {
                do { return try await channel.send(2) } catch { return error is CancellationError }
            }
            group.cancelAll()
            #expect(await group.next() == true)
        }
        #expect(try await channel.next() == 1)
    }

    @Test func `waitForEnd returns after finish without consuming elements`() async throws {
        let channel = BoundedChannel<Int>(capacity: 1)
        try await channel.send(1)
        #expect(try await withTimeout(.milliseconds(1)) { try await channel.waitForEnd() } == nil)
        async let ended: Void = channel.waitForEnd()
        channel.finish()
        try await ended
        #expect(try await channel.takeAll() == [1])
    }
}
