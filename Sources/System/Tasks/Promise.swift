internal import Synchronization

/// A value that is set once and that any number of tasks wait for.
package final class Promise<Value: Sendable>: Sendable {
    private struct State {
        var outcome: Result<Value, any Error>?
        var lastID: UInt64 = 0
        var waiters: [UInt64: CheckedContinuation<Value, any Error>] = [:]
    }

    private let state = Mutex(State())

    package init() {}

    /// Sets the value.
    ///
    /// Returns false and changes nothing if the promise is already settled.
    @discardableResult
    package func fulfil(_ value: Value) -> Bool { settle(.success(value)) }

    /// Makes every wait fail.
    ///
    /// Returns false and changes nothing if the promise is already settled.
    @discardableResult
    package func fail(_ error: any Error) -> Bool { settle(.failure(error)) }

    /// The result; nil while the promise is pending.
    package var outcome: Result<Value, any Error>? { state.withLock { $0.outcome } }

    /// Waits for the value.
    ///
    /// Throws the promise's error, or `CancellationError`.
    package var value: Value {
        get async throws {
            let id = state.withLock { state -> UInt64 in
                state.lastID += 1
                return state.lastID
            }
            return try await withTaskCancellationHandler {
                try await withCheckedThrowingContinuation { continuation in
                    enqueue(continuation, id: id)
                }
            } onCancel: {
                state.withLock { $0.waiters.removeValue(forKey: id) }?.resume(throwing: CancellationError())
            }
        }
    }

    private func enqueue(_ continuation: CheckedContinuation<Value, any Error>, id: UInt64) {
        let settled = state.withLock { state -> Result<Value, any Error>? in
            if let outcome = state.outcome { return outcome }
            // The cancel handler may have run before this waiter was known.
            guard !Task.isCancelled else { return .failure(CancellationError()) }
            state.waiters[id] = continuation
            return nil
        }
        if let settled { continuation.resume(with: settled) }
    }

    /// Sets the value or the error, like `fulfil` and `fail`.
    @discardableResult
    package func settle(_ result: Result<Value, any Error>) -> Bool {
        let waiters = state.withLock { state -> [CheckedContinuation<Value, any Error>]? in
            guard state.outcome == nil else { return nil }
            state.outcome = result
            defer { state.waiters = [:] }
            // In the order of their arrival, so that a simulation can be replayed.
            // A key path in a generic type would be instantiated at every call.
            return state.waiters.sorted { $0.key < $1.key }.map { $0.value }
        }
        guard let waiters else { return false }
        for waiter in waiters { waiter.resume(with: result) }
        return true
    }
}
