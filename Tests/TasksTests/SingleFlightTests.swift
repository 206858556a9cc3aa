internal import Tasks
internal import Testing

@Suite(.timeLimit(.minutes(1))) struct SingleFlightTests {
    private struct Failure: Error {}

    private let flights = SingleFlight<String, Int> { work in
        Task { await work() }
        return true
    }
    private let gate = Promise<Int>()

    @Test func `callers of one key share the work, and other keys do not wait`() async throws {
        let first = flights.start("a") { _ in try await gate.value }
        let second = flights.start("a") { _ in 2 }
        #expect(try await flights.run("b") { 3 } == 3)
        gate.fulfil(1)
        #expect(try await first.value == 1)
        #expect(try await second.value == 1)
    }

    @Test func `all callers get the error, and the next one starts new work`() async throws {
        let first = flights.start("a") { _ in try await gate.value }
        let second = flights.start("a") { _ in 2 }
        gate.fail(Failure())
        await #expect(throws: Failure.self) { try await first.value }
        await #expect(throws: Failure.self) { try await second.value }
        #expect(try await flights.run("a") { 3 } == 3)
    }

    @Test func `the work continues for others when its first caller is cancelled`() async throws {
        let started = Promise<Void>()
        let first = Task {
            try await flights.run("a") {
                started.fulfil(())
                return try await gate.value
            }
        }
        try await started.value
        first.cancel()
        await #expect(throws: CancellationError.self) { try await first.value }
        let second = flights.start("a") { _ in 2 }
        gate.fulfil(1)
        #expect(try await second.value == 1)
    }

    @Test func `an early result is shared until the key is forgotten`() async throws {
        defer { gate.fulfil(0) }
        let first = flights.start("a") { result in
            result.fulfil(1)
            return try await gate.value
        }
        #expect(try await first.value == 1)
        #expect(try await flights.run("a") { 2 } == 1)
        flights.forget("a")
        #expect(try await flights.run("a") { 3 } == 3)
    }

    @Test func `the end of forgotten work leaves its successor alone`() async throws {
        let later = Promise<Int>()
        defer { later.fulfil(2) }
        let first = flights.start("a") { _ in try await gate.value }
        flights.forget("a")
        let second = flights.start("a") { _ in try await later.value }
        gate.fulfil(1)
        #expect(try await first.value == 1)
        #expect(flights.current("a") === second)
    }

    @Test func `a caller does not wait for work that cannot be started`() async {
        let stopped = SingleFlight<NoKey, Int> { _ in false }
        await #expect(throws: CancellationError.self) { try await stopped.run { 1 } }
        #expect(stopped.current() == nil)
    }
}
