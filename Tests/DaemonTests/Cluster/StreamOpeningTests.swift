import ClusterModel
import Interfaces
import Tasks
import Testing

@testable import Cluster

@Suite(.timeLimit(.minutes(1)))
struct StreamOpeningTests {
    @Test func `a caller keeps its time limit while a dial goes on, and a stream that comes late is reset`()
        async throws
    {
        let (near, far) = MemoryStream.pair()
        let answered = Promise<Void>()
        // As a link's dial, it does not hear that its caller has given up.
        let dial = Task { try await answered.value }
        let opened = try await withTimeout(.milliseconds(10)) {
            try await openUnlessCancelled {
                try await dial.value
                return near
            }
        }
        #expect(opened == nil)
        answered.fulfil(())
        await #expect(throws: (any Error).self) { try await far.receive() }
    }
}
