internal import Synchronization

/// A bounded queue between one sending and one receiving task; the sender waits while it is full.
package final class BoundedChannel<Element: Sendable>: Sendable {
    private struct State {
        var buffer: [Element] = []
        var end: Result<Void, any Error>?
        /// The waiting task of each `Role`.
        private var waiters: [CheckedContinuation<Void, Never>?] = [nil, nil, nil]

        /// Avoids key paths, which the runtime instantiates on every use for a generic type.
        subscript(role: Role) -> CheckedContinuation<Void, Never>? {
            get { waiters[role.rawValue] }
            set { waiters[role.rawValue] = newValue }
        }
    }

    private enum Role: Int { case receiver, sender, watcher }

    private let capacity: Int
    private let state = Mutex(State())

    /// Creates a channel that buffers `capacity` elements, at least 1.
    package init(capacity: Int) {
        precondition(capacity > 0, "the capacity of a channel must be positive, not \(capacity)")
        self.capacity = capacity
    }

    /// Waits for capacity and adds an element; returns false and drops it if the channel has finished.
    ///
    /// - Throws: `CancellationError`.
    @discardableResult
    package func send(_ element: Element) async throws -> Bool {
        while true {
            try Task.checkCancellation()
            let (isSent, receiver) = state.withLock { state -> (Bool?, CheckedContinuation<Void, Never>?) in
                guard state.end == nil else { return (false, nil) }
                guard state.buffer.count < capacity else { return (nil, nil) }
                state.buffer.append(element)
                return (true, state[.receiver].take())
            }
            receiver?.resume()
            if let isSent { return isSent }
            await wait(as: .sender) { $0.end == nil && $0.buffer.count >= self.capacity }
        }
    }

    /// Finishes the channel; `next` throws `error` once the buffer is empty.
    package func finish(throwing error: (any Error)? = nil) {
        let waiters = state.withLock { state -> [CheckedContinuation<Void, Never>?] in
            if state.end == nil { state.end = error.map { .failure($0) } ?? .success(()) }
            return [state[.receiver].take(), state[.sender].take(), state[.watcher].take()]
        }
        for waiter in waiters { waiter?.resume() }
    }

    /// Returns the next element, or nil after the channel has finished.
    ///
    /// - Throws: The error passed to `finish`, or `CancellationError`.
    package func next() async throws -> Element? {
        try await take { buffer in buffer.removeFirst() }
    }

    /// Returns all buffered elements, waiting for at least one, or nil after the channel has finished.
    package func takeAll() async throws -> [Element]? {
        try await take { buffer in
            defer { buffer.removeAll() }
            return buffer
        }
    }

    /// Waits until `finish` is called, without taking an element.
    ///
    /// - Throws: `CancellationError`.
    package func waitForEnd() async throws {
        while state.withLock({ $0.end == nil }) {
            try Task.checkCancellation()
            await wait(as: .watcher) { $0.end == nil }
        }
    }

    private func take<Taken>(_ body: (inout [Element]) -> Taken) async throws -> Taken? {
        while true {
            try Task.checkCancellation()
            let (taken, end, sender) = state.withLock {
                state -> (Taken?, Result<Void, any Error>?, CheckedContinuation<Void, Never>?) in
                guard !state.buffer.isEmpty else { return (nil, state.end, nil) }
                return (body(&state.buffer), nil, state[.sender].take())
            }
            sender?.resume()
            if let taken { return taken }
            if let end {
                try end.get()
                return nil
            }
            await wait(as: .receiver) { $0.end == nil && $0.buffer.isEmpty }
        }
    }

    /// Suspends while `mustWait` holds, until the other side or a cancellation wakes it.
    private func wait(
        as role: Role, while mustWait: @Sendable (State) -> Bool
    ) async {
        await withTaskCancellationHandler {
            await withCheckedContinuation { continuation in
                let waits = state.withLock { state in
                    guard mustWait(state), !Task.isCancelled else { return false }
                    precondition(state[role] == nil, "a channel has one sender and one receiver")
                    state[role] = continuation
                    return true
                }
                if !waits { continuation.resume() }
            }
        } onCancel: {
            state.withLock { $0[role].take() }?.resume()
        }
    }
}

extension BoundedChannel: AsyncSequence, AsyncIteratorProtocol {
    /// Returns an iterator over `next`; each element goes to only one iterator.
    package func makeAsyncIterator() -> BoundedChannel { self }
}
