internal import CUV
internal import Glibc
internal import Synchronization

/// A thread that runs one libuv loop and is the executor of the actors that use it.
///
/// libuv callbacks on this thread are already isolated to those actors (`assumeIsolated`). The thread runs until
/// `shutDown()`.
// @unchecked: `loop` and `readBuffer` are used on the thread only; the rest is behind `state` or atomic.
package final class LoopThread: SerialExecutor, @unchecked Sendable {
    /// The size of the read buffer; all sockets share it, because libuv calls back immediately after each read.
    static let readBytesMax = 256 << 10

    private enum Work {
        case job(UnownedJob)
        case body(@Sendable () -> Void)
    }

    private enum Phase {
        case running
        case stopping
        case ended
    }

    private struct State {
        var work: [Work] = []
        var phase = Phase.running
        var lateThreadRuns = false
        /// Whether the loop's thread is about to run `work`, and so needs no wake-up.
        var willDrain = false
        var ended: [CheckedContinuation<Void, Never>] = []
    }

    private let loop: UnsafeMutablePointer<uv_loop_t>
    private let wakeUp: UnsafeMutablePointer<uv_async_t>
    private let thread = UnsafeMutablePointer<uv_thread_t>.allocate(capacity: 1)
    private let state = LoopLock(State())
    /// The thread that is currently running jobs, or 0.
    private let runner = Atomic<UInt>(0)
    private let joined = Atomic<Bool>(false)
    private let openHandles = Atomic<Int>(0)
    let readBuffer = UnsafeMutableRawBufferPointer.allocate(byteCount: readBytesMax, alignment: 64)

    /// Starts the thread.
    package init() throws(UVError) {
        loop = .allocate(capacity: 1)
        wakeUp = .allocate(capacity: 1)
        thread.initialize(to: 0)
        try UVError.check(uv_loop_init(loop), "uv_loop_init")
        let status = uv_async_init(loop, wakeUp) { handle in
            guard let data = handle?.pointee.data else { return }
            Unmanaged<LoopThread>.fromOpaque(data).takeUnretainedValue().drain()
        }
        try UVError.check(status, "uv_async_init")
        wakeUp.pointee.data = Unmanaged.passUnretained(self).toOpaque()
        let context = Unmanaged.passRetained(self)
        let started = uv_thread_create(
            thread,
            { context in
                guard let context else { return }
                Unmanaged<LoopThread>.fromOpaque(context).takeRetainedValue().run()
            }, context.toOpaque())
        guard started == 0 else {
            context.release()
            throw UVError(call: "uv_thread_create", code: started)
        }
    }

    deinit {
        if thread.pointee != 0, !joined.load(ordering: .acquiring) { pthread_detach(thread.pointee) }
        loop.deallocate()
        wakeUp.deallocate()
        thread.deallocate()
        readBuffer.deallocate()
    }

    var pointer: UnsafeMutablePointer<uv_loop_t> { loop }

    /// Whether the caller runs on the loop's thread.
    package var isCurrent: Bool { runner.load(ordering: .acquiring) == UInt(uv_thread_self()) }

    /// The number of open handles, for leak tests.
    package var handleCount: Int { openHandles.load(ordering: .relaxed) }

    var isStopping: Bool { state.withLock { $0.phase != .running } }

    func handleOpened() { openHandles.add(1, ordering: .relaxed) }
    func handleClosed() { openHandles.subtract(1, ordering: .relaxed) }

    // MARK: Executor

    package func enqueue(_ job: consuming ExecutorJob) { submit(.job(UnownedJob(job))) }

    package func asUnownedSerialExecutor() -> UnownedSerialExecutor { UnownedSerialExecutor(ordinary: self) }

    package func isIsolatingCurrentContext() -> Bool? { isCurrent }

    package func checkIsolated() { precondition(isCurrent, "not on the libuv loop's thread") }

    /// Runs `body` on the loop's thread, in order with everything else that was submitted.
    package func perform(_ body: @escaping @Sendable () -> Void) { submit(.body(body)) }

    /// Runs `body`, and then the jobs that are ready, before any timer and without a system call.
    ///
    /// Must be called from a handle's callback, and not from a job.
    package func runJobs(after body: () -> Void) {
        checkIsolated()
        state.withLock { $0.willDrain = true }
        body()
        state.withLock { $0.willDrain = false }
        drain()
    }

    private func submit(_ work: Work) {
        let needsLateThread = state.withLock { state -> Bool in
            state.work.append(work)
            guard state.phase == .ended else {
                if !state.willDrain { uv_async_send(wakeUp) }
                return false
            }
            return !exchange(&state.lateThreadRuns, with: true)
        }
        if needsLateThread { runLate() }
    }

    private func drain() {
        for work in state.withLock({ exchange(&$0.work, with: []) }) {
            switch work {
            case .job(let job): job.runSynchronously(on: asUnownedSerialExecutor())
            case .body(let body): body()
            }
        }
    }

    /// Runs jobs until none is left; then, under the same lock, stops being the runner and applies `change`.
    private func drainUntilIdle(then change: (inout State) -> Void) {
        while true {
            drain()
            let isIdle = state.withLock { state -> Bool in
                guard state.work.isEmpty else { return false }
                runner.store(0, ordering: .releasing)
                change(&state)
                return true
            }
            if isIdle { return }
        }
    }

    /// Runs `work` on libuv's thread pool, and then `done` on the loop's thread.
    ///
    /// Must be called on the loop's thread. The loop does not exit before `done` has run. During shutdown, both run
    /// immediately on the calling thread.
    package func offload(_ work: @escaping @Sendable () -> Void, then done: @escaping @Sendable () -> Void) {
        precondition(isCurrent, "uv_queue_work outside the loop's thread")
        guard !isStopping, queue(work, then: done) == 0 else {
            work()
            done()
            return
        }
    }

    private func queue(_ work: @escaping () -> Void, then done: @escaping () -> Void) -> Int32 {
        LoopRequest.start(uv_work_t.self, work: work) { request in
            uv_queue_work(
                loop, request, { LoopRequest.work($0?.pointee.data) }, { LoopRequest.finish($0?.pointee.data, $1) })
        } completed: { _, _ in
            done()
        }
    }

    // MARK: Lifecycle

    private func run() {
        // The main thread handles signals, and a write to a closed socket must fail with EPIPE instead of SIGPIPE.
        var all = sigset_t()
        sigfillset(&all)
        pthread_sigmask(SIG_SETMASK, &all, nil)
        runner.store(UInt(uv_thread_self()), ordering: .releasing)
        uv_run(loop, UV_RUN_DEFAULT)
        // Run the jobs that arrived while the last handles closed; `runLate` runs any further ones.
        drainUntilIdle { $0.phase = .ended }
        uv_close(UnsafeMutableRawPointer(wakeUp).assumingMemoryBound(to: uv_handle_t.self), nil)
        uv_run(loop, UV_RUN_DEFAULT)
        let status = uv_loop_close(loop)
        precondition(status == 0, "uv_loop_close: \(status): a handle was opened while the loop stopped")
        for continuation in state.withLock({ exchange(&$0.ended, with: []) }) { continuation.resume() }
    }

    /// Closes all handles, stops the loop and joins its thread; further calls wait for the first.
    ///
    /// Must not be awaited from a job that the loop has to finish synchronously.
    package func shutDown() async {
        await withCheckedContinuation { continuation in
            let isOver = state.withLock { state -> Bool in
                if state.phase == .ended { return true }
                state.ended.append(continuation)
                return false
            }
            if isOver {
                continuation.resume()
            } else {
                perform { self.closeAll() }
            }
        }
        guard !joined.exchange(true, ordering: .acquiringAndReleasing) else { return }
        uv_thread_join(thread)
    }

    private func closeAll() {
        let isFirst = state.withLock { state -> Bool in
            defer { if state.phase == .running { state.phase = .stopping } }
            return state.phase == .running
        }
        guard isFirst else { return }
        uv_walk(
            loop,
            { handle, _ in
                guard let handle else { return }
                HandleBox.of(handle.pointee.type == UV_ASYNC ? nil : handle.pointee.data, as: HandleBox.self)?.close()
            }, nil)
        uv_unref(UnsafeMutableRawPointer(wakeUp).assumingMemoryBound(to: uv_handle_t.self))
    }

    /// Runs jobs that arrive after shutdown, such as an actor's return from its `stop()`, serially on a temporary
    /// thread.
    private func runLate() {
        var late = uv_thread_t()
        let status = uv_thread_create(
            &late,
            { context in
                guard let context else { return }
                Unmanaged<LoopThread>.fromOpaque(context).takeRetainedValue().drainLate()
            }, Unmanaged.passRetained(self).toOpaque())
        precondition(status == 0, "uv_thread_create: \(status)")
        pthread_detach(late)
    }

    private func drainLate() {
        runner.store(UInt(uv_thread_self()), ordering: .releasing)
        drainUntilIdle { $0.lateThreadRuns = false }
    }
}
