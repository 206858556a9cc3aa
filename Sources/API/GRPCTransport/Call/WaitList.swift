/// Tasks that wait for one thing; whoever brings it about wakes them all, by `HTTP2Connection.wake`.
struct WaitList {
    private var waiting: [(id: UInt64, continuation: CheckedContinuation<Void, Never>)] = []
    private var lastID: UInt64 = 0

    var isEmpty: Bool { waiting.isEmpty }

    mutating func add(_ continuation: CheckedContinuation<Void, Never>, id: UInt64) {
        waiting.append((id, continuation))
    }

    mutating func nextID() -> UInt64 {
        lastID += 1
        return lastID
    }

    /// Takes out one task, whose wait was cancelled.
    mutating func remove(_ id: UInt64) -> CheckedContinuation<Void, Never>? {
        guard let index = waiting.firstIndex(where: { $0.id == id }) else { return nil }
        return waiting.remove(at: index).continuation
    }

    /// Takes out all, to be resumed once no lock is held: a cancellation holds a lock of the runtime while it waits for the
    /// connection's, and whoever resumes the cancelled task needs that one.
    mutating func takeAll() -> [CheckedContinuation<Void, Never>] {
        defer { waiting = [] }
        return waiting.map(\.continuation)
    }
}
