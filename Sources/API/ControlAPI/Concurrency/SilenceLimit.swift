internal import Synchronization

/// Runs `operation`, which calls its argument with each sign of life; nil when none came for as long as `limit`, and the
/// operation was cancelled.
func withSilenceLimit<Value: Sendable>(
    _ limit: Duration, _ operation: @escaping @Sendable (_ heard: @escaping @Sendable () -> Void) async throws -> Value
) async throws -> Value? {
    let ear = Ear()
    return try await withThrowingTaskGroup(of: Value?.self) { group in
        group.addTask { try await operation { ear.heard() } }
        group.addTask {
            while true {
                let rest = limit - (ContinuousClock.now - ear.last)
                guard rest > .zero else { return nil }
                try await Task.sleep(for: rest)
            }
        }
        defer { group.cancelAll() }
        return try await group.next() ?? nil
    }
}

/// When something was heard last.
private final class Ear: Sendable {
    private let state = Mutex(ContinuousClock.now)

    var last: ContinuousClock.Instant { state.withLock { $0 } }
    func heard() { state.withLock { $0 = .now } }
}
