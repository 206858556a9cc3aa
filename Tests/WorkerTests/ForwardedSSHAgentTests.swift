import Foundation
import Interfaces
import Synchronization
import Testing

@testable import Worker

/// Forwarding of a client's SSH agent to programs that the node runs.
@Suite(.timeLimit(.minutes(1))) struct ForwardedSSHAgentTests {
    /// An agent that rejects and records every request.
    private final class Agent: StepSession, ByteDuplex {
        let requested = Mutex<[UInt8]>([])
        private let answers = AsyncStream<[UInt8]>.makeStream()

        func secret(_ id: String) async throws -> [UInt8]? { nil }
        func credentials(forHost host: String) async throws -> RegistryCredentials? { nil }
        func hasSSHAgent(_ id: String) async throws -> Bool { true }
        func connectSSHAgent(_ id: String) async throws -> any ByteDuplex { self }

        func read() async throws -> [UInt8]? {
            for await answer in answers.stream { return answer }
            return nil
        }
        func write(_ bytes: [UInt8]) async throws {
            requested.withLock { $0 += bytes }
            // SSH_AGENT_FAILURE
            answers.continuation.yield([0, 0, 0, 1, 5])
        }
        func finishWriting() async { answers.continuation.finish() }
        func close() { answers.continuation.finish() }
    }

    @Test func `a program reaches the client's agent through a temporary socket`() async throws {
        let agent = Agent()
        let path = Mutex("")
        try await ForwardedSSHAgent.withSocket("default", of: agent) { socket in
            path.withLock { $0 = socket }
            let program = Process()
            program.executableURL = URL(fileURLWithPath: "/usr/bin/ssh-add")
            program.arguments = ["-l"]
            program.environment = ["SSH_AUTH_SOCK": socket]
            program.standardError = FileHandle.nullDevice
            await withCheckedContinuation { ended in
                program.terminationHandler = { _ in ended.resume() }
                do { try program.run() } catch { ended.resume() }
            }
        }
        // SSH_AGENTC_REQUEST_IDENTITIES
        #expect(agent.requested.withLock(\.self).starts(with: [0, 0, 0, 1, 11]))
        #expect(!FileManager.default.fileExists(atPath: path.withLock(\.self)))
    }
}
