internal import Interfaces
internal import Synchronization

/// A connection to a client's SSH agent that tells when the client goes before the step has done with it.
final class WatchedAgent: ByteDuplex {
    private let agent: any ByteDuplex
    private let isClosed = Mutex(false)
    private let lost: @Sendable () -> Void

    init(_ agent: any ByteDuplex, lost: @escaping @Sendable () -> Void) {
        self.agent = agent
        self.lost = lost
    }

    func read() async throws -> [UInt8]? { try await watching { try await agent.read() } }
    func write(_ bytes: [UInt8]) async throws { try await watching { try await agent.write(bytes) } }
    func finishWriting() async { await agent.finishWriting() }

    func close() {
        isClosed.withLock { $0 = true }
        agent.close()
    }

    private func watching<Value>(_ body: () async throws -> Value) async throws -> Value {
        do {
            return try await body()
        } catch {
            if !Task.isCancelled, !isClosed.withLock(\.self) { lost() }
            throw error
        }
    }
}
