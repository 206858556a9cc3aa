internal import Synchronization

/// A lock for each key, which blocks its thread.
final class BlockingLocks<Key: Hashable & Sendable>: Sendable {
    private final class Lock: Sendable {
        let mutex = Mutex(())
    }

    private let locks = Mutex<[Key: (lock: Lock, users: Int)]>([:])

    func withLock<Value, Failure>(_ key: Key, _ body: () throws(Failure) -> Value) throws(Failure) -> Value {
        let lock = locks.withLock { locks in
            let (lock, users) = locks[key] ?? (Lock(), 0)
            locks[key] = (lock, users + 1)
            return lock
        }
        defer { locks.withLock { $0[key] = $0[key].flatMap { $0.users > 1 ? (lock, $0.users - 1) : nil } } }
        return try lock.mutex.withLock { _ throws(Failure) in try body() }
    }
}
