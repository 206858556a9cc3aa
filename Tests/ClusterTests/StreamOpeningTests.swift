import ClusterModel
import Tasks
import Testing

@testable import Cluster
@testable import NodeFixtures

@Suite(.timeLimit(.minutes(1)))
struct StreamOpeningTests {
    @Test func `a caller's timeout applies during a dial, and a stream that opens late is reset`()
        async throws
    {
        let (near, far) = MemoryStream.pair()
        let answered = Promise<Void>()
        // Like a link's dial, it does not notice that its caller has given up.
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
