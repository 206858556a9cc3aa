internal import Cluster
internal import Synchronization

/// The steps and pushes that other nodes have this node do: a drain waits for them.
final class WorkForPeers: Sendable {
    /// Pulls of layers are not among them: a puller goes on at another holder.
    private static let services: Set<PeerService> = [.execute, .export, .attestedExport, .cachePush]

    private let calls = Mutex(0)

    var count: Int { calls.withLock { $0 } }

    /// Counts the call, if it is such work, while `body` serves it.
    func during(_ service: PeerService, _ body: () async throws -> Void) async throws {
        guard Self.services.contains(service) else { return try await body() }
        calls.withLock { $0 += 1 }
        defer { calls.withLock { $0 -= 1 } }
        try await body()
    }
}
