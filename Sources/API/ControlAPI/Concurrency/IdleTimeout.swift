internal import Synchronization
internal import Tasks

/// Runs `operation`, which reports activity by calling its argument.
///
/// After `timeout` without activity, cancels it and throws `error`.
func withIdleTimeout<Value: Sendable>(
    _ timeout: Duration, orThrow error: any Error,
    _ operation: @escaping @Sendable (_ recordActivity: @escaping @Sendable () -> Void) async throws -> Value
) async throws -> Value {
    let lastActivity = Mutex(ContinuousClock.now)
    return try await firstToEnd {
        try await operation { lastActivity.withLock { $0 = .now } }
    } or: {
        while true {
            let rest = timeout - (ContinuousClock.now - lastActivity.withLock { $0 })
            guard rest > .zero else { throw error }
            try await Task.sleep(for: rest)
        }
    }
}
