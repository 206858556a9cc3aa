internal import Synchronization

/// A lock for each key, which tasks may hold across suspensions and get in the order of their requests.
///
/// A task that is cancelled or fails only passes the lock on. The lock is not reentrant, and an unused key takes no
/// memory. If one cache scope could hold a lock for long, the scope belongs in the key.
package final class KeyedLock<Key: Hashable & Sendable>: Sendable {
    /// A place in the queue of one key, whose first ticket holds the lock.
    ///
    /// Its owner must call `release`, whether or not it has got the lock.
    package struct Ticket: Sendable {
        fileprivate let lock: KeyedLock
        fileprivate let key: Key
        fileprivate let granted = Promise<Void>()

        /// Waits for the lock.
        ///
        /// - Throws: `CancellationError` while waiting.
        package func wait() async throws { try await granted.value }

        /// Waits for the lock; returns false if `timeout` expires first.
        ///
        /// - Throws: `CancellationError` while waiting.
        package func wait(timeout: Duration) async throws -> Bool {
            if granted.outcome != nil { return true }
            return try await withTimeout(timeout) { try await wait() } != nil
        }

        /// Takes the lock at once, for a lock that only saves work.
        ///
        /// The owners of earlier tickets continue as if they had it too.
        package func takeOver() { lock.remove(self) { 0..<$0 } }

        /// Passes the lock on, or leaves the queue; further calls do nothing.
        package func release() { lock.remove(self) { $0..<$0 + 1 } }
    }

    private let queues = Mutex<[Key: [Promise<Void>]]>([:])

    package init() {}

    /// Whether a task holds the lock of a key.
    package func isLocked(_ key: Key) -> Bool { queues.withLock { $0[key] != nil } }

    /// Requests the lock of a key, which is granted at once if it is free.
    package func request(_ key: Key) -> Ticket {
        let ticket = Ticket(lock: self, key: key)
        let isFirst = queues.withLock { queues in
            queues[key, default: []].append(ticket.granted)
            return queues[key]?.count == 1
        }
        if isFirst { ticket.granted.fulfil(()) }
        return ticket
    }

    /// Takes the lock of a key if it is free.
    package func tryLock(_ key: Key) -> Ticket? {
        let ticket = Ticket(lock: self, key: key)
        ticket.granted.fulfil(())
        return queues.withLock { queues -> Ticket? in
            guard queues[key] == nil else { return nil }
            queues[key] = [ticket.granted]
            return ticket
        }
    }

    /// Runs `body` with the lock of a key.
    ///
    /// - Throws: `CancellationError` if the task is cancelled before `body` starts.
    package func withLock<Value>(_ key: Key, _ body: () async throws -> Value) async throws -> Value {
        let ticket = request(key)
        defer { ticket.release() }
        try await ticket.wait()
        try Task.checkCancellation()
        return try await body()
    }

    /// Removes the range of a queue that follows from a ticket's position, and grants the lock to the first one left.
    private func remove(_ ticket: Ticket, range: (_ position: Int) -> Range<Int>) {
        let resumed = queues.withLock { queues -> [Promise<Void>] in
            guard var queue = queues[ticket.key], let position = queue.firstIndex(where: { $0 === ticket.granted })
            else { return [] }
            let skipped = queue[range(position)].filter { $0 !== ticket.granted }
            queue.removeSubrange(range(position))
            queues[ticket.key] = queue.isEmpty ? nil : queue
            return skipped + queue.prefix(1)
        }
        for granted in resumed { granted.fulfil(()) }
    }
}

extension KeyedLock where Key == NoKey {
    package func request() -> Ticket { request(NoKey()) }

    package func withLock<Value>(_ body: () async throws -> Value) async throws -> Value {
        try await withLock(NoKey(), body)
    }
}
