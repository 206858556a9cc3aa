internal import CLinux
internal import Glibc
internal import Synchronization

/// Carries a response from the task that makes it to the thread of its connection.
package final class ResponseStream: Sendable {
    /// The outcome of a wait for bytes.
    enum Reading {
        case bytes(Int)
        case end
        case broken
    }

    private struct State {
        var head: HTTPServerResponse?
        var unsent: [UInt8] = []
        /// Whether the writer has ended well; nil while it is at work.
        var succeeded: Bool?
        var isClosed = false
        var writers: [CheckedContinuation<Void, Never>] = []
    }

    private let state = Mutex(State())
    private let unsentBytesMax: Int
    /// An eventfd that wakes the thread.
    private let wakeup: Int32

    /// Nil when the process has no descriptor left.
    init?(unsentBytesMax: Int) {
        let wakeup = eventfd(0, Int32(EFD_CLOEXEC | EFD_NONBLOCK))
        guard wakeup >= 0 else { return nil }
        self.wakeup = wakeup
        self.unsentBytesMax = unsentBytesMax
    }

    deinit { _ = Glibc.close(wakeup) }

    // MARK: The task's side

    /// Sends bytes, in one piece; waits first while the client is behind.
    ///
    /// Several tasks may write.
    ///
    /// - Throws: `CancellationError` when the client has gone, or the task is cancelled.
    package func write(_ bytes: [UInt8]) async throws {
        while true {
            try Task.checkCancellation()
            let isTaken = try state.withLock { state in
                guard !state.isClosed else { throw CancellationError() }
                guard state.unsent.count < unsentBytesMax else { return false }
                state.unsent += bytes
                return true
            }
            if isTaken { return wake() }
            await waitForCapacity()
        }
    }

    /// Sends text as UTF-8.
    package func write(_ text: String) async throws { try await write(Array(text.utf8)) }

    func begin(_ head: HTTPServerResponse) {
        state.withLock { $0.head = head }
        wake()
    }

    func end(successfully: Bool) {
        state.withLock { $0.succeeded = successfully }
        wake()
    }

    private func wake() { eventfd_write(wakeup, 1) }

    private func waitForCapacity() async {
        await withTaskCancellationHandler {
            await withCheckedContinuation { writer in
                let waits = state.withLock { state in
                    guard !state.isClosed, state.unsent.count >= unsentBytesMax, !Task.isCancelled else { return false }
                    state.writers.append(writer)
                    return true
                }
                if !waits { writer.resume() }
            }
        } onCancel: {
            wakeWriters()
        }
    }

    private func wakeWriters() {
        let writers = state.withLock { state in
            defer { state.writers = [] }
            return state.writers
        }
        for writer in writers { writer.resume() }
    }

    // MARK: The thread's side

    /// Blocks until the handler has answered; nil after the time, or when the socket is shut down.
    func head(socket: Int32, seconds: Int) -> HTTPServerResponse? {
        let deadline = ContinuousClock.now + .seconds(seconds)
        while true {
            if let head = state.withLock({ $0.head.take() }) { return head }
            let left = Int32((deadline - .now) / .milliseconds(1))
            // A client may close its sending half and still wait for the answer.
            guard left > 0, wait(socket: socket, for: 0, milliseconds: left) else { return nil }
        }
    }

    /// Blocks until there are bytes, the writer has ended or the client has gone.
    func read(into buffer: UnsafeMutableRawBufferPointer, socket: Int32) -> Reading {
        while true {
            let (count, succeeded) = state.withLock { state in
                let count = min(buffer.count, state.unsent.count)
                buffer.copyBytes(from: state.unsent[..<count])
                state.unsent.removeFirst(count)
                return (count, state.succeeded)
            }
            if count > 0 {
                wakeWriters()
                return .bytes(count)
            }
            if let succeeded { return succeeded ? .end : .broken }
            guard wait(socket: socket, for: Self.peerHasClosed, milliseconds: -1) else { return .broken }
        }
    }

    /// Nobody reads any more.
    func close() {
        state.withLock { $0.isClosed = true }
        wakeWriters()
    }

    /// `POLLRDHUP`, which Swift's module of the C library lacks.
    private static let peerHasClosed: Int16 = 0x2000

    /// False when the socket has one of the events, or has failed.
    private func wait(socket: Int32, for events: Int16, milliseconds: Int32) -> Bool {
        var watched = [
            pollfd(fd: socket, events: events, revents: 0), pollfd(fd: wakeup, events: Int16(POLLIN), revents: 0),
        ]
        guard poll(&watched, 2, milliseconds) >= 0 else { return errno == EINTR }
        var count: eventfd_t = 0
        eventfd_read(wakeup, &count)
        return watched[0].revents == 0
    }
}
