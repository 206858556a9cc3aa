internal import Synchronization

/// The locks of a store's files, which block their thread; keys share them, so a thread may hold only one key.
final class FileLocks: Sendable {
    private final class Lock: Sendable {
        let mutex: Mutex<Void> = Mutex(())
    }

    private let locks: [Lock] = (0..<64).map { _ in Lock() }

    func withLock<Value, Failure>(_ key: FileKey, _ body: () throws(Failure) -> Value) throws(Failure) -> Value {
        try locks[Int(key.half % UInt64(locks.count))].mutex.withLock { _ throws(Failure) in try body() }
    }

    /// Holds every key at once.
    func withAllLocks(_ body: () throws(SnapshotError) -> Void) throws(SnapshotError) { try hold(locks[...], body) }

    private func hold(_ rest: ArraySlice<Lock>, _ body: () throws(SnapshotError) -> Void) throws(SnapshotError) {
        guard let first = rest.first else { return try body() }
        try first.mutex.withLock { _ throws(SnapshotError) in try hold(rest.dropFirst(), body) }
    }
}
