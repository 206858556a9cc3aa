internal import Tasks
internal import Testing

@Suite struct BoundedChannelTests {
    private struct Failure: Error {}

    private func send(_ numbers: Range<Int>, to handoff: BoundedChannel<Int>) async throws {
        for number in numbers {
            let isTaken = try await handoff.send(number)
            #expect(isTaken)
        }
        handoff.finish()
    }

    @Test(arguments: [1, 3]) func `elements are received in order until the channel finishes`(capacity: Int) async throws {
        let handoff = BoundedChannel<Int>(capacity: capacity)
        async let sent: Void = send(0..<200, to: handoff)
        var received: [Int] = []
        for try await number in handoff { received.append(number) }
        try await sent
        #expect(received == Array(0..<200))
        #expect(try await handoff.next() == nil)
    }

    @Test func `takeAll returns the buffered elements and unblocks the sender`() async throws {
        let handoff = BoundedChannel<Int>(capacity: 2)
        try await handoff.send(1)
        try await handoff.send(2)
        async let third = handoff.send(3)
        #expect(try await handoff.takeAll()?.prefix(2) == [1, 2])
        #expect(try await third)
        handoff.finish()
        #expect(try await handoff.send(4) == false)
    }

    @Test func `buffered elements are received before the finishing error`() async throws {
        let handoff = BoundedChannel<Int>(capacity: 1)
        try await handoff.send(1)
        handoff.finish(throwing: Failure())
        handoff.finish()
        #expect(try await handoff.next() == 1)
        await #expect(throws: Failure.self) { try await handoff.next() }
    }

    @Test func `finishing the channel unblocks a waiting sender`() async throws {
        let handoff = BoundedChannel<Int>(capacity: 1)
        try await handoff.send(1)
        async let second = handoff.send(2)
        handoff.finish()
        #expect(try await second == false)
    }

    @Test func `cancellation unblocks a waiting sender or receiver`() async throws {
        let handoff = BoundedChannel<Int>(capacity: 1)
        await withTaskGroup(of: Bool.self) { group in
            group.addTask {
                do { return try await handoff.next() == nil } catch { return error is CancellationError }
            }
            group.cancelAll()
            #expect(await group.next() == true)
        }
        try await handoff.send(1)
        await withTaskGroup(of: Bool.self) { group in
            group.addTask {
                do { return try await handoff.send(2) } catch { return error is CancellationError }
            }
            group.cancelAll()
            #expect(await group.next() == true)
        }
        #expect(try await handoff.next() == 1)
    }

    @Test func `waitForEnd returns after finish without consuming elements`() async throws {
        let handoff = BoundedChannel<Int>(capacity: 1)
        try await handoff.send(1)
        #expect(try await withTimeout(.milliseconds(1)) { try await handoff.waitForEnd() } == nil)
        async let ended: Void = handoff.waitForEnd()
        handoff.finish()
        try await ended
        #expect(try await handoff.takeAll() == [1])
    }
}
