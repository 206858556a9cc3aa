/// Runs two operations concurrently; the first to end determines the outcome, and the other is cancelled and awaited.
package func firstToEnd<Value: Sendable>(
    _ operation: @escaping @Sendable () async throws -> Value, or other: @escaping @Sendable () async throws -> Value
) async throws -> Value {
    try await withThrowingTaskGroup(of: Value.self) { group in
        group.addTask(operation: operation)
        group.addTask(operation: other)
        defer { group.cancelAll() }
        guard let value = try await group.next() else { preconditionFailure("a group of two tasks has no result") }
        return value
    }
}

/// Runs `operation`; cancels it and returns nil if `limit` expires first.
package func withTimeout<Value: Sendable>(
    _ limit: Duration, clock: any NodeClock = SystemClock(),
    _ operation: @escaping @Sendable () async throws -> Value
) async throws -> Value? {
    try await firstToEnd { () async throws -> Value? in
        try await operation()
    } or: {
        try await clock.sleep(for: limit)
        return nil
    }
}

/// Runs `operation`; cancels it and throws `timeout` if `limit` expires first.
package func withTimeout<Value: Sendable>(
    _ limit: Duration, orThrow timeout: any Error, clock: any NodeClock = SystemClock(),
    _ operation: @escaping @Sendable () async throws -> Value
) async throws -> Value {
    guard let value = try await withTimeout(limit, clock: clock, operation) else { throw timeout }
    return value
}
