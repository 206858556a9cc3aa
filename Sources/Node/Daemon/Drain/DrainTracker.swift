internal import Cluster
internal import Interfaces
internal import Synchronization

/// The state that a node's drain shares with its other components.
final class DrainTracker: Sendable {
    let admissionGate = AdmissionGate()
    /// The last progress message, for the dashboard.
    let lastProgress = Mutex<String?>(nil)
    /// Whether the drain before a stop has begun.
    let isStopping: Atomic<Bool> = Atomic(false)
    private let calls = Mutex(0)

    /// The number of steps and exports that this node runs for other nodes.
    var peerCalls: Int { calls.withLock { $0 } }

    /// Runs `body`, which serves a peer's call, and makes a drain wait for it if its service requires that.
    func counting(_ service: PeerService, _ body: () async throws -> Void) async throws {
        guard service.delaysDrain else { return try await body() }
        calls.withLock { $0 += 1 }
        defer { calls.withLock { $0 -= 1 } }
        try await body()
    }
}
