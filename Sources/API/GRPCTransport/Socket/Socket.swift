internal import Files
internal import Glibc
internal import Sockets
internal import Synchronization

/// A non-blocking socket with asynchronous reads and writes.
///
/// The descriptor is closed only when the last reference goes away, so that no task can use a recycled number.
package final class Socket: ByteChannel {
    private static let readBytes = 64 << 10

    private struct Direction {
        var hasChanged = false
        var isClosed = false
        var waiting: CheckedContinuation<Void, Never>?
    }

    private struct State {
        var reading = Direction()
        var writing = Direction()
        var id: UInt64?
    }

    let descriptor: Int32
    private let poller: SocketPoller
    private let isShared: Bool
    private let state = Mutex(State())

    /// Takes ownership of a descriptor, and closes it if this throws.
    ///
    /// A socket that `isShared` with another process keeps working there after `close`.
    package init(_ descriptor: Int32, on poller: SocketPoller, isShared: Bool = false) throws(SocketError) {
        self.descriptor = descriptor
        self.poller = poller
        self.isShared = isShared
        let flags = fcntl(descriptor, F_GETFL)
        guard flags >= 0, fcntl(descriptor, F_SETFL, flags | O_NONBLOCK) == 0 else { throw SocketError("fcntl") }
        let id = try poller.table.add(self)
        state.withLock { $0.id = id }
    }

    deinit {
        if let id = state.withLock({ $0.id }) { poller.table.remove(id, descriptor) }
        _ = Glibc.close(descriptor)
    }

    /// Shuts down both directions and wakes all waiting tasks.
    package func close() {
        let (id, waiting) = state.withLock { state in
            state.reading.isClosed = true
            state.writing.isClosed = true
            return (state.id.take(), [state.reading.waiting.take(), state.writing.waiting.take()])
        }
        if !isShared { shutdown(descriptor, Int32(SHUT_RDWR)) }
        if let id { poller.table.remove(id, descriptor) }
        for continuation in waiting { continuation?.resume() }
    }

    /// Returns the next bytes, or nil at the end of the stream.
    package func read() async throws -> [UInt8]? {
        while true {
            var count = 0
            let bytes = [UInt8](unsafeUninitializedCapacity: Self.readBytes) { buffer, filled in
                count = recv(descriptor, buffer.baseAddress, buffer.count, 0)
                filled = max(0, count)
            }
            if count > 0 { return bytes }
            if count == 0 { return nil }
            try await retry(\.reading, after: "read")
        }
    }

    /// Writes all bytes, waiting while the peer is not reading.
    package func write(_ bytes: [UInt8]) async throws {
        var sent = 0
        while sent < bytes.count {
            let count = bytes.withUnsafeBytes { buffer in
                let rest = UnsafeRawBufferPointer(rebasing: buffer[sent...])
                return send(descriptor, rest.baseAddress, rest.count, Int32(MSG_NOSIGNAL))
            }
            if count >= 0 { sent += count } else { try await retry(\.writing, after: "write") }
        }
    }

    /// The next connection of a listening socket; nil once it was closed.
    func accept() async throws -> Int32? {
        while true {
            // Leave the clients queued on a shared socket to the next process.
            if isShared, state.withLock({ $0.reading.isClosed }) { return nil }
            do { return try acceptSocket(on: descriptor) } catch {
                if state.withLock({ $0.reading.isClosed }) { return nil }
                // The client has already disconnected.
                if error.code == ECONNABORTED { continue }
                try await retry(\.reading, after: "accept", error.code)
            }
        }
    }

    /// Waits until a pending connection is established.
    func connected() async throws {
        try await wait(\.writing)
        var number: Int32 = 0
        var length = socklen_t(MemoryLayout<Int32>.size)
        getsockopt(descriptor, SOL_SOCKET, SO_ERROR, &number, &length)
        guard number == 0 else { throw SocketError("connect", number: number) }
    }

    private func retry(
        _ direction: any WritableKeyPath<State, Direction> & Sendable, after call: String, _ number: Int32 = errno
    ) async throws {
        switch number {
        case EINTR: return
        case EAGAIN: try await wait(direction)
        default: throw SocketError(call, number: number)
        }
    }

    private func wait(_ direction: any WritableKeyPath<State, Direction> & Sendable) async throws {
        try Task.checkCancellation()
        await withTaskCancellationHandler {
            await withCheckedContinuation { continuation in
                let waits = state.withLock { state in
                    guard !state[keyPath: direction].hasChanged, !state[keyPath: direction].isClosed, !Task.isCancelled
                    else {
                        state[keyPath: direction].hasChanged = false
                        return false
                    }
                    precondition(state[keyPath: direction].waiting == nil, "a socket has one reader and one writer")
                    state[keyPath: direction].waiting = continuation
                    return true
                }
                if !waits { continuation.resume() }
            }
        } onCancel: {
            state.withLock { $0[keyPath: direction].waiting.take() }?.resume()
        }
        try Task.checkCancellation()
    }

    /// Called by the poller when the socket becomes readable or writable.
    func changed(canRead: Bool, canWrite: Bool) {
        let waiting = state.withLock { state in
            [
                canRead ? Self.record(&state.reading) : nil,
                canWrite ? Self.record(&state.writing) : nil,
            ]
        }
        for continuation in waiting { continuation?.resume() }
    }

    private static func record(_ direction: inout Direction) -> CheckedContinuation<Void, Never>? {
        guard let waiting = direction.waiting.take() else {
            direction.hasChanged = true
            return nil
        }
        return waiting
    }
}

/// A failed system call on a socket.
package struct SocketError: Error, Hashable, Sendable, CustomStringConvertible {
    package let call: String
    package let number: Int32

    init(_ call: String, number: Int32 = errno) {
        self.call = call
        self.number = number
    }

    package var isTimeout: Bool { number == ETIMEDOUT }
    /// The system's message, such as "Connection refused".
    package var reason: String { String(cString: strerror(number)) }
    package var description: String { "\(call): \(reason)" }
}
