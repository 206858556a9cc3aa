internal import Tasks
internal import Testing

@Suite(.timeLimit(.minutes(1))) struct KeyedLockTests {
    private struct Failure: Error {}

    private let locks = KeyedLock<String>()

    private func holders(among tickets: [KeyedLock<String>.Ticket]) async throws -> [Bool] {
        try await tickets.concurrentMap { try await $0.wait(timeout: .zero) }
    }

    @Test func `a lock passes on in the order of the requests, and other keys do not wait`() async throws {
        let tickets = ["a", "a", "a", "b"].map { locks.request($0) }
        #expect(try await holders(among: tickets) == [true, false, false, true])
        tickets[0].release()
        tickets[0].release()
        #expect(try await holders(among: Array(tickets[1...2])) == [true, false])
        for ticket in tickets { ticket.release() }
        #expect(!locks.isLocked("a"))
    }

    @Test func `only a free lock can be taken without waiting`() throws {
        let ticket = try #require(locks.tryLock("a"))
        #expect(locks.tryLock("a") == nil)
        ticket.release()
        #expect(locks.tryLock("a") != nil)
    }

    @Test func `a cancelled waiter leaves the queue, and the holder keeps the lock`() async throws {
        let holder = locks.request("a")
        let waiter = Task { try await locks.withLock("a") {} }
        waiter.cancel()
        await #expect(throws: CancellationError.self) { try await waiter.value }
        let next = locks.request("a")
        #expect(try await holders(among: [next]) == [false])
        holder.release()
        #expect(try await holders(among: [next]) == [true])
    }

    @Test func `a failure releases the lock`() async {
        await #expect(throws: Failure.self) { try await locks.withLock("a") { throw Failure() } }
        #expect(!locks.isLocked("a"))
    }

    @Test func `after a takeover, only the new holder passes the lock on`() async throws {
        let tickets = (0..<4).map { _ in locks.request("a") }
        tickets[2].takeOver()
        tickets[0].release()
        #expect(try await holders(among: Array(tickets[1...])) == [true, true, false])
        tickets[2].release()
        #expect(try await holders(among: [tickets[3]]) == [true])
    }
}
