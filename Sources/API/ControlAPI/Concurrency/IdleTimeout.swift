internal import Synchronization

/// Runs `operation`, which reports activity by calling its argument.
///
/// After `timeout` without activity, cancels it and returns nil.
func withIdleTimeout<Value: Sendable>(
    _ timeout: Duration,
    _ operation: @escaping @Sendable (_ recordActivity: @escaping @Sendable () -> Void) async throws -> Value
) async throws -> Value? {
    let activity = ActivityClock()
    return try await withThrowingTaskGroup(of: Value?.self) { group in
        group.addTask { try await operation { activity.recordActivity() } }
        group.addTask {
            while true {
                let rest = timeout - (ContinuousClock.now - activity.last)
                guard rest > .zero else { return nil }
                try await Task.sleep(for: rest)
            }
        }
        defer { group.cancelAll() }
        return try await group.next() ?? nil
    }
}

/// The time of the last activity.
private final class ActivityClock: Sendable {
    private let state = Mutex(ContinuousClock.now)

    var last: ContinuousClock.Instant { state.withLock { $0 } }
    func recordActivity() { state.withLock { $0 = .now } }
}
