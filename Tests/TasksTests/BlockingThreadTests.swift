internal import Tasks
internal import Testing

@Suite struct BlockingThreadTests {
    private struct Failure: Error {}

    @Test func `blocking work returns its value or throws its error to the calling task`() async throws {
        #expect(try await BlockingThread.run { 1 } == 1)
        #expect(try await BlockingThread.runPooled { 2 } == 2)
        await #expect(throws: Failure.self) { try await BlockingThread.run { () throws -> Void in throw Failure() } }
        await #expect(throws: Failure.self) {
            try await BlockingThread.runPooled { () throws -> Void in throw Failure() }
        }
    }
}
