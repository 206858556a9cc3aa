internal import Synchronization

/// The key of a `SingleFlight` or `KeyedLock` that has only one.
package struct NoKey: Hashable, Sendable {}

/// Lets concurrent callers with the same key share one run of some work, and its value or error.
///
/// The work runs in a task of its own. A cancelled caller, even the first or the last one, only stops waiting. So the
/// work needs its own timeout, and must use nothing that ends with its caller. Work that depends on its caller, such as
/// on a client's credentials, takes a `KeyedLock` instead and then checks whether it is still needed.
///
/// If one cache scope could delay the work or make it fail, the scope belongs in the key.
package final class SingleFlight<Key: Hashable & Sendable, Value: Sendable>: Sendable {
    /// Runs a function in a new task; returns false if no more tasks are started.
    package typealias TaskStarter = @Sendable (@escaping @Sendable () async -> Void) -> Bool

    private let startTask: TaskStarter
    private let flights = Mutex<[Key: Promise<Value>]>([:])

    /// Creates an instance whose work is cancelled only by the owner of the tasks that `startTask` starts.
    package init(startTask: @escaping TaskStarter) { self.startTask = startTask }

    /// The number of keys whose work is running.
    package var count: Int { flights.withLock { $0.count } }

    /// Returns the result of the running work for a key; nil if there is none.
    package func current(_ key: Key) -> Promise<Value>? { flights.withLock { $0[key] } }

    /// Waits for the running work for a key, or else for a new run of `work`.
    ///
    /// - Throws: the work's error; `CancellationError` if the caller is cancelled or no task can be started.
    package func run(_ key: Key, _ work: @escaping @Sendable () async throws -> Value) async throws -> Value {
        try await start(key) { _ in try await work() }.value
    }

    /// Starts `work` unless some is running for the key, and returns the result without waiting for it.
    ///
    /// The work may settle its result early. Callers then get that result until the work returns.
    @discardableResult
    package func start(
        _ key: Key, _ work: @escaping @Sendable (_ result: Promise<Value>) async throws -> Value
    ) -> Promise<Value> {
        let (result, isNew) = flights.withLock { flights -> (Promise<Value>, Bool) in
            if let running = flights[key] { return (running, false) }
            let result = Promise<Value>()
            flights[key] = result
            return (result, true)
        }
        guard isNew else { return result }
        let hasStarted = startTask { [self] in
            do { end(key, result, with: .success(try await work(result))) } catch {
                end(key, result, with: .failure(error))
            }
        }
        if !hasStarted { end(key, result, with: .failure(CancellationError())) }
        return result
    }

    /// Makes the next caller start new work; the running work continues for its callers.
    package func forget(_ key: Key) { flights.withLock { $0[key] = nil } }

    private func end(_ key: Key, _ result: Promise<Value>, with outcome: Result<Value, any Error>) {
        // The key is removed first, so that a caller that tries again starts new work.
        flights.withLock { if $0[key] === result { $0[key] = nil } }
        result.settle(outcome)
    }
}

extension SingleFlight where Key == NoKey {
    package func current() -> Promise<Value>? { current(NoKey()) }

    package func run(_ work: @escaping @Sendable () async throws -> Value) async throws -> Value {
        try await run(NoKey(), work)
    }

    @discardableResult
    package func start(_ work: @escaping @Sendable () async throws -> Value) -> Promise<Value> {
        start(NoKey()) { _ in try await work() }
    }

    package func forget() { forget(NoKey()) }
}
