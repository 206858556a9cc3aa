import Interfaces
import Synchronization
import Testing

@testable import Daemon
@testable import Execution

@Suite struct SharedSessionTests {
    private struct Gone: Error {}

    /// An agent whose client disconnects after one response.
    private final class Agent: ByteDuplex {
        private let answers = Mutex([[UInt8(1)]])

        func read() async throws -> [UInt8]? {
            guard let answer = answers.withLock({ $0.popLast() }) else { throw Gone() }
            return answer
        }
        func write(_ bytes: [UInt8]) async throws {}
        func finishWriting() async {}
        func close() {}
    }

    /// A client that serves secrets, or fails.
    private final class Client: StepSession {
        let secrets: [String: String]?
        let requested = Mutex(0)

        init(_ secrets: [String: String]?) { self.secrets = secrets }

        func secret(_ id: String) async throws -> [UInt8]? {
            requested.withLock { $0 += 1 }
            guard let secrets else { throw Gone() }
            return secrets[id].map { Array($0.utf8) }
        }
        func credentials(forHost host: String) async throws -> RegistryCredentials? { nil }
        func connectSSHAgent(_ id: String) async throws -> any ByteDuplex { Agent() }
        func hasSSHAgent(_ id: String) async throws -> Bool { secrets?["agent"] == id }
    }

    @Test func `a shared session tries its clients in order, skipping those that lack the item or are gone`()
        async throws
    {
        let clients = [Client(nil), Client(["a": "first"]), Client(["a": "second", "b": "only", "agent": "key"])]
        let session = SharedSession { clients }
        #expect(try await session.secret("a") == Array("first".utf8))
        #expect(try await session.secret("b") == Array("only".utf8))
        #expect(try await session.hasSSHAgent("key"))
        #expect(try await session.hasSSHAgent("other") == false)
        #expect(clients.map { client in client.requested.withLock { $0 } } == [2, 2, 1])
    }

    @Test func `a client's error is reported when no other client has the item`() async {
        let clients = [Client(["x": "y"]), Client(nil)]
        let gone = SharedSession { clients }
        await #expect(throws: Gone.self) { try await gone.secret("a") }
        let none = SharedSession { [] }
        let error = await #expect(throws: (any Error).self) { try await none.secret("a") }
        #expect(error.map { "\($0)" } == "all clients that were waiting for this step have disconnected")
    }

    @Test func `an agent counts as lost when its client disconnects, not when the step closes it`() async throws {
        for isClosed in [true, false] {
            let clients = [Client(["agent": "key"])]
            let session = SharedSession { clients }
            let agent = try await session.connectSSHAgent("key")
            #expect(try await agent.read() == [1])
            if isClosed { agent.close() }
            await #expect(throws: Gone.self) { try await agent.read() }
            #expect(session.hasLostAgent == !isClosed)
        }
        let none = SharedSession { [] }
        await #expect(throws: (any Error).self) { try await none.connectSSHAgent("key") }
        #expect(none.hasLostAgent)
    }
}
