internal import CLinux
internal import Glibc
internal import Synchronization

/// Passes a response from the task that produces it to the connection's thread.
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
        /// The offset up to which a file may be sent.
        var readableEnd: Int64 = 0
        /// Whether the writer finished without an error; nil while it is running.
        var succeeded: Bool?
        var isClosed = false
        var writers: [CheckedContinuation<Void, Never>] = []
    }

    private let state = Mutex(State())
    private let unsentBytesMax: Int
    /// An eventfd that wakes the thread.
    private let wakeup: Int32

    /// Fails if the process is out of file descriptors.
    init?(unsentBytesMax: Int) {
        let wakeup = eventfd(0, Int32(EFD_CLOEXEC | EFD_NONBLOCK))
        guard wakeup >= 0 else { return nil }
        self.wakeup = wakeup
        self.unsentBytesMax = unsentBytesMax
    }

    deinit { _ = Glibc.close(wakeup) }

    // MARK: Called by the task

    /// Appends bytes atomically, waiting first if the buffer is full.
    ///
    /// Several tasks may write concurrently.
    ///
    /// - Throws: `CancellationError` if the client has disconnected or the task is cancelled.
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

    func allowFile(upTo end: Int64) {
        state.withLock { $0.readableEnd = end }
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
        for writer in state.withLock({ exchange(&$0.writers, with: []) }) { writer.resume() }
    }

    // MARK: Called by the connection's thread

    /// Blocks until the handler has responded; returns nil on timeout or if the socket is shut down.
    func head(socket: Int32, seconds: Int) -> HTTPServerResponse? {
        let deadline = ContinuousClock.now + .seconds(seconds)
        while true {
            if let head = state.withLock({ $0.head.take() }) { return head }
            let left = Int32((deadline - .now) / .milliseconds(1))
            // A client may half-close the connection and still wait for the response.
            guard left > 0, wait(socket: socket, for: 0, milliseconds: left) else { return nil }
        }
    }

    /// Blocks until bytes are available, the writer has finished or the client has disconnected.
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

    /// Blocks until bytes of the file at `offset` may be sent, and returns their count; nil if none ever will.
    func readableBytes(at offset: Int64, socket: Int32) -> Int64? {
        while true {
            let (end, succeeded) = state.withLock { ($0.readableEnd, $0.succeeded) }
            if end > offset { return end - offset }
            guard succeeded == nil, wait(socket: socket, for: Self.peerHasClosed, milliseconds: -1) else { return nil }
        }
    }

    /// Marks the reader as gone, which fails all writers.
    func close() {
        state.withLock { $0.isClosed = true }
        wakeWriters()
    }

    /// `POLLRDHUP`, which Swift's module of the C library lacks.
    private static let peerHasClosed: Int16 = 0x2000

    /// Waits for a wakeup; returns false if the socket has one of the events or has failed.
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
