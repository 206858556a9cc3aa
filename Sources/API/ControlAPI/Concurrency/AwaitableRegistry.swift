internal import GRPCTransport
internal import Synchronization
internal import Tasks

/// A registry of named values in which a lookup can wait for the value to be added.
final class AwaitableRegistry<Value: AnyObject & Sendable>: Sendable {
    private struct State {
        var present: [String: Value] = [:]
        var awaited: [String: (promise: Promise<Value>, waiters: Int)] = [:]
    }

    private let state = Mutex(State())

    /// Adds a value and resumes its waiters; false if the name belongs to a value that must not be replaced.
    func insert(_ value: Value, named name: String, replacing mayReplace: (Value) -> Bool = { _ in false }) -> Bool {
        let (inserted, promise) = state.withLock { state -> (Bool, Promise<Value>?) in
            if let known = state.present[name], !mayReplace(known) { return (false, nil) }
            state.present[name] = value
            return (true, state.awaited.removeValue(forKey: name)?.promise)
        }
        promise?.fulfil(value)
        return inserted
    }

    /// Removes the value, unless another one has replaced it.
    func remove(_ value: Value, named name: String) {
        state.withLock { state in
            if state.present[name] === value { state.present[name] = nil }
        }
    }

    /// Whether any value satisfies the predicate.
    func contains(where predicate: (Value) -> Bool) -> Bool {
        state.withLock { $0.present.values.contains(where: predicate) }
    }

    /// Returns the value with a name; nil if it is not added within `timeout`.
    func value(named name: String, within timeout: Duration) async throws -> Value? {
        let (present, promise) = state.withLock { state -> (Value?, Promise<Value>) in
            if let value = state.present[name] { return (value, Promise()) }
            var entry = state.awaited[name] ?? (Promise(), 0)
            entry.waiters += 1
            state.awaited[name] = entry
            return (nil, entry.promise)
        }
        if let present { return present }
        defer { stopWaiting(for: name, promise) }
        return try await withTimeout(timeout) { try await promise.value }
    }

    private func stopWaiting(for name: String, _ promise: Promise<Value>) {
        state.withLock { state in
            guard var entry = state.awaited[name], entry.promise === promise else { return }
            entry.waiters -= 1
            state.awaited[name] = entry.waiters == 0 ? nil : entry
        }
    }
}
