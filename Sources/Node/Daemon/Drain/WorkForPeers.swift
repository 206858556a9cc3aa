internal import Cluster
internal import Synchronization

/// The steps and pushes that other nodes have this node do: a drain waits for them.
final class WorkForPeers: Sendable {
    private let calls = Mutex(0)

    var count: Int { calls.withLock { $0 } }

    /// Counts the call, if it is such work, while `body` serves it.
    func during(_ service: PeerService, _ body: () async throws -> Void) async throws {
        guard service.delaysDrain else { return try await body() }
        calls.withLock { $0 += 1 }
        defer { calls.withLock { $0 -= 1 } }
        try await body()
    }
}
