internal import Admission
internal import Cluster
internal import Synchronization

/// Runs background work only while there are subscribers.
final class SubscriberCount: Sendable {
    private let jobs: TaskRegistry
    private let state = Mutex((subscribers: 0, isWorking: false))

    init(jobs: TaskRegistry) { self.jobs = jobs }

    /// Whether there are subscribers.
    ///
    /// The work polls this and ends if there are none.
    var hasSubscribers: Bool { state.withLock { $0.subscribers > 0 } && !Task.isCancelled }

    /// Charges a subscriber to `share` while `body` runs, and starts `work` unless it is running.
    func during(
        _ share: Share, _ body: () async throws -> Void, work: @escaping @Sendable () async -> Void
    ) async throws {
        let charge = try share.take()
        defer { charge.end() }
        let isFirst = state.withLock { state in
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
