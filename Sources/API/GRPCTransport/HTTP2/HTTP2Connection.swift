internal import Admission
internal import Authorization
internal import GRPCCore
internal import Glibc

/// The gRPC calls of one HTTP/2 connection, independent of its carrier: a socket, TLS, or the messages of another call.
///
/// The carrier passes inbound bytes to `receive` from one task, and sends the result of `nextOutput` from another.
// @unchecked: all mutable state is accessed under `lock`, through `locked`.
final class HTTP2Connection: @unchecked Sendable {
    let limits: HTTP2Limits
    let role: HTTP2Role
    /// The incoming calls, on a server.
    let calls: AsyncStream<IncomingCall>

    private let lock = ConnectionLock()
    let arriving: AsyncStream<IncomingCall>.Continuation
    var session: HTTP2Session?
    /// A description of the client for the log, if its socket or certificate says more than an address.
    var caller: String?
    /// The verified certificate of the client.
    var certificate: ClientCertificate?
    /// The builds that the client runs on this connection, and when their number last changed.
    var builds: (running: Int, changed: ContinuousClock.Instant?) = (0, nil)
    var states: [Int32: CallState] = [:]
    /// Actions to run after the lock is released.
    var deferredActions: [@Sendable () -> Void] = []
    /// Tasks to resume after the lock is released.
    private var readyWaiters: [CheckedContinuation<Void, Never>] = []

    /// Whether the peer has sent anything.
    var hasReceivedBytes: Bool { receivedBytes > 0 }
    /// The bytes of HTTP/2 that the peer has sent.
    var receivedBytes: Int { locked { byteCount } }

    private var byteCount = 0
    private var senders = WaitList()
    private var observers = WaitList()
    var mayHaveOutput = true
    /// Unread bytes of all streams, and bytes not yet returned to the connection's flow-control window.
    var unreadBytes = 0
    var unacknowledgedBytes = 0

    var window: ReceiveWindow
    /// The growth of `window`, in `HTTP2Limits.windowGrowth`.
    let windowGrowth: Charge
    /// The reason why the connection no longer accepts calls.
    var closing: RPCError?
    var phase = Phase.open

    enum Phase {
        case open
        /// The shutdown has been announced to the peer.
        case announced
        /// New streams are refused; the connection closes when the last one ends.
        case draining
        /// The connection closes when the remaining output has been sent.
        case flushing
        case closed
    }

    init(_ role: HTTP2Role, limits: HTTP2Limits) {
        self.role = role
        self.limits = limits
        windowGrowth = HTTP2Limits.windowGrowth.share(of: limits.account).charge()
        window = ReceiveWindow(bytes: limits.windowBytes)
        // Bounded by `callsMax` and by `FloodGuard`.
        (calls, arriving) = AsyncStream.makeStream()
        session = HTTP2Session(role, limits: limits, connection: self)
    }

    /// Runs `body` under the lock, and then the actions that it deferred.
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

    /// Resumes all tasks in a list after the lock is released.
    func wake(_ list: inout WaitList) {
        guard !list.isEmpty else { return }
        readyWaiters += list.takeAll()
    }

    // MARK: Bytes

    /// Processes bytes from the peer.
    ///
    /// - Returns: False if the connection has ended. `nextOutput` may still have final bytes to send.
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

    /// Waits for the next bytes to send; nil if the connection has ended or the task is cancelled.
    func nextOutput() async -> [UInt8]? {
        while true {
            let (bytes, isOver) = locked { takeOutput() }
            if let bytes { return bytes }
            if isOver || Task.isCancelled { return nil }
            await wait(on: self, \.senders) { !self.mayHaveOutput && self.phase != .closed }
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
        // By now the library has responded to any input that it rejected.
        if session.isOver {
            beginFlushing(RPCError(code: .unavailable, message: "the connection ended: \(HTTP2Session.over)"))
        }
        return (nil, phase == .flushing)
    }

    /// Suspends while `mustWait` holds, until the list is woken or the task is cancelled.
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

    /// Locates a wait list in its owner.
    // @unchecked: key paths without captured values can be shared; the owner is Sendable.
    private struct Place<Owner: AnyObject & Sendable>: @unchecked Sendable {
        let owner: Owner
        let list: ReferenceWritableKeyPath<Owner, WaitList>
    }

    // MARK: Shutdown

    /// Returns when the connection is closed or the task is cancelled.
    func waitUntilClosed() async { await wait(on: self, \.observers) { self.phase != .closed } }

    /// Closes the connection immediately; active calls fail with `error`.
    func close(_ error: RPCError) {
        locked {
            guard phase != .closed else { return }
            fail(error)
            phase = .closed
            session = nil
            windowGrowth.end()
            wake(&senders)
            wake(&observers)
        }
    }

    /// Refuses new calls, and closes the connection when the active ones have ended.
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

    /// Fails all calls, but still sends the session's remaining output.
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

    /// Records that a call has ended in both directions.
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

/// A plain lock for state that libnghttp2 calls back into, where `Mutex` cannot be used because it borrows the value.
///
/// It is a pthread mutex, which Thread Sanitizer understands.
// @unchecked: a pthread mutex is thread-safe.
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
