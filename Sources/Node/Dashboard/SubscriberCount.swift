internal import Cluster
internal import Synchronization

/// Runs background work only while there are subscribers.
final class SubscriberCount: Sendable {
    /// The maximum number of subscribers is reached.
    struct LimitReached: Error, CustomStringConvertible {
        let limit: Int

        var description: String { "this node already has \(limit) viewers; close a dashboard, or use another node" }
    }

    private let limit: Int
    private let jobs: TaskRegistry
    private let state = Mutex((subscribers: 0, isWorking: false))

    init(limit: Int, jobs: TaskRegistry) {
        self.limit = limit
        self.jobs = jobs
    }

    /// Whether there are subscribers.
    ///
    /// The work polls this and ends if there are none.
    var hasSubscribers: Bool { state.withLock { $0.subscribers > 0 } && !Task.isCancelled }

    /// Counts a subscriber while `body` runs, and starts `work` unless it is running.
    func during(_ body: () async throws -> Void, work: @escaping @Sendable () async -> Void) async throws {
        let isFirst = try state.withLock { state in
            guard state.subscribers < limit else { throw LimitReached(limit: limit) }
            state.subscribers += 1
            return !exchange(&state.isWorking, with: true)
        }
        defer { state.withLock { $0.subscribers -= 1 } }
        if isFirst {
            jobs.start { [self] in
                // A subscriber may arrive while the work is ending.
                repeat { await work() } while shouldContinue()
            }
        }
        try await body()
    }

    private func shouldContinue() -> Bool {
        state.withLock { state in
            state.isWorking = state.subscribers > 0 && !Task.isCancelled
            return state.isWorking
        }
    }
}
