internal import GRPCCore
internal import Glibc

/// The gRPC calls of one HTTP/2 connection, whatever carries its bytes: a socket, TLS, or the messages of another call.
///
/// Whoever carries them calls `receive` with what came and sends what `nextOutput` gives, one task each.
// @unchecked: everything mutable is touched under `lock` only, by `locked`.
final class HTTP2Connection: @unchecked Sendable {
    let limits: HTTP2Limits
    let role: HTTP2Session.Role
    /// Calls that clients open, for a server.
    let calls: AsyncStream<IncomingCall>

    private let lock = ConnectionLock()
    let arriving: AsyncStream<IncomingCall>.Continuation
    var session: HTTP2Session?
    /// The client in words for the log, where a socket or a certificate tells more than an address.
    var caller: String?
    var states: [Int32: CallState] = [:]
    /// What is to be done once the lock is free.
    var deferredActions: [@Sendable () -> Void] = []
    /// Tasks that go on once the lock is free.
    private var readyWaiters: [CheckedContinuation<Void, Never>] = []

    /// Whether the peer has said anything.
    var hasReceivedBytes: Bool { receivedBytes > 0 }
    /// The bytes of HTTP/2 that the peer has sent.
    var receivedBytes: Int { locked { byteCount } }

    private var byteCount = 0
    private var senders = WaitList()
    private var observers = WaitList()
    var mayHaveOutput = true
    /// Bytes of all streams that wait for readers, and those for which the connection's window was not opened again.
    var unreadBytes = 0
    var unacknowledgedBytes = 0

    /// Why the connection takes no calls any more.
    var closing: RPCError?
    var phase = Phase.open

    enum Phase {
        case open
        /// The peer was told that the end is near.
        case announced
        /// No new streams; over when the last one has ended.
        case draining
        /// Over when what is to be sent has been sent.
        case flushing
        case closed
    }

    init(_ role: HTTP2Session.Role, limits: HTTP2Limits) {
        self.role = role
        self.limits = limits
        // Bounded by `callsMax` and by the guard against resets.
        (calls, arriving) = AsyncStream.makeStream()
        session = HTTP2Session(role, limits: limits, events: self)
    }

    /// Runs `body` under the lock, and then what it left to do outside.
    func locked<Value>(_ body: () throws -> Value) rethrows -> Value {
        lock.lock()
        defer {
            if mayHaveOutput { wake(&senders) }
            let (due, ready) = (deferredActions, readyWaiters)
            if !due.isEmpty { deferredActions = [] }
            if !ready.isEmpty { readyWaiters = [] }
            lock.unlock()
            for continuation in ready { continuation.resume() }
            for action in due { action() }
        }
        return try body()
    }

    /// Lets all tasks of a list go on, once the lock is free.
    func wake(_ list: inout WaitList) {
        guard !list.isEmpty else { return }
        readyWaiters += list.takeAll()
    }

    // MARK: Bytes

    /// Takes bytes of the peer.
    ///
    /// - Returns: false when the connection is over, but for what `nextOutput` still gives.
    func receive(_ bytes: UnsafeRawBufferPointer) -> Bool {
        locked {
            guard phase != .closed, let session else { return false }
            mayHaveOutput = true
            byteCount += bytes.count
            guard let reason = session.receive(bytes) else { return phase != .flushing }
            beginFlushing(RPCError(code: .unavailable, message: "the connection ended: \(reason)"))
            return false
        }
    }

    /// The next bytes for the peer, after waiting for some; nil when the connection is over or the task cancelled.
    func nextOutput() async -> [UInt8]? {
        while true {
            let (bytes, isOver) = locked { takeOutput() }
            if let bytes { return bytes }
            if isOver || Task.isCancelled { return nil }
            await wait(in: \.senders) { !self.mayHaveOutput && self.phase != .closed }
        }
    }

    private func takeOutput() -> ([UInt8]?, isOver: Bool) {
        guard phase != .closed, let session else { return (nil, true) }
        if phase == .draining, states.isEmpty { phase = .flushing }
        mayHaveOutput = false
        let bytes = session.output()
        // There may be more than fits into one write.
        if bytes.count >= HTTP2Limits.writeBytes { mayHaveOutput = true }
        guard bytes.isEmpty else { return (bytes, false) }
        if phase == .draining, states.isEmpty { phase = .flushing }
        // What the library itself could not accept, it has answered by now.
        if session.isOver { beginFlushing(RPCError(code: .unavailable, message: "the connection ended: \(HTTP2Session.over)")) }
        return (nil, phase == .flushing)
    }

    /// Suspends while `mustWait` holds, until somebody wakes the list or the task is cancelled.
    func wait(
        in list: ReferenceWritableKeyPath<HTTP2Connection, WaitList>, while mustWait: () -> Bool
    ) async {
        await wait(on: self, list, while: mustWait)
    }

    func wait<Owner: AnyObject & Sendable>(
        on owner: Owner, _ list: ReferenceWritableKeyPath<Owner, WaitList>, while mustWait: () -> Bool
    ) async {
        let place = Place(owner: owner, list: list)
        let id = locked { owner[keyPath: list].nextID() }
        await withTaskCancellationHandler {
            await withCheckedContinuation { continuation in
                let waits = locked {
                    guard !Task.isCancelled, mustWait() else { return false }
                    owner[keyPath: list].add(continuation, id: id)
                    return true
                }
                if !waits { continuation.resume() }
            }
        } onCancel: {
            locked { place.owner[keyPath: place.list].remove(id) }?.resume()
        }
    }

    /// Where a task waits.
    // @unchecked: key paths without captured values can be shared; the owner is Sendable.
    private struct Place<Owner: AnyObject & Sendable>: @unchecked Sendable {
        let owner: Owner
        let list: ReferenceWritableKeyPath<Owner, WaitList>
    }

    // MARK: The end

    /// Returns when the connection was closed, or the task cancelled.
    func waitUntilClosed() async { await wait(in: \.observers) { self.phase != .closed } }

    /// Ends everything at once; calls under way fail with `error`.
    func close(_ error: RPCError) {
        locked {
            guard phase != .closed else { return }
            fail(error)
            phase = .closed
            session = nil
            wake(&senders)
            wake(&observers)
        }
    }

    /// Takes no new calls; ends when those there are have ended.
    func beginShutdown() {
        locked {
            guard phase == .open else { return }
            mayHaveOutput = true
            if closing == nil {
                closing = RPCError(code: .failedPrecondition, message: "the connection is being closed")
            }
            if role == .server {
                phase = .announced
                session?.announceShutdown()
            } else {
                phase = .draining
                if states.isEmpty { session?.refuseStreams() }
            }
        }
    }

    /// All calls fail; what the session still says is sent.
    private func beginFlushing(_ error: RPCError) {
        guard phase != .flushing else { return }
        phase = .flushing
        fail(error)
    }

    private func fail(_ error: RPCError) {
        closing = error
        for state in states.values { ended(state, .failure(error)) }
        states = [:]
        deferredActions.append { [arriving] in arriving.finish() }
    }

    /// A call is over, in both directions.
    func ended(_ state: CallState, _ end: Result<Void, RPCError>) {
        guard !state.isClosed else { return }
        state.isClosed = true
        if state.end == nil { state.end = end }
        unreadBytes -= state.unreadBytes
        openWindow()
        state.unsent.removeAll()
        wake(&state.readers)
        wake(&state.writers)
        if case .failure = end {
            state.isCancelled = true
            if let action = state.onCancel { deferredActions.append(action) }
        }
        state.onCancel = nil
    }
}

/// A plain lock for state that libnghttp2 calls back into, so that no value can be borrowed over the calls.
///
/// A pthread mutex: thread sanitizer sees it.
// @unchecked: the mutex is made for threads.
final class ConnectionLock: @unchecked Sendable {
    private let mutex = UnsafeMutablePointer<pthread_mutex_t>.allocate(capacity: 1)

    init() {
        mutex.initialize(to: pthread_mutex_t())
        pthread_mutex_init(mutex, nil)
    }

    deinit {
        pthread_mutex_destroy(mutex)
        mutex.deallocate()
    }

    func lock() { pthread_mutex_lock(mutex) }
    func unlock() { pthread_mutex_unlock(mutex) }
}
