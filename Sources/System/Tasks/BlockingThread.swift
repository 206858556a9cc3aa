internal import Dispatch
internal import Glibc
internal import Synchronization

/// Runs blocking work outside Swift's cooperative thread pool.
///
/// Work that waits for a process, a socket or a task gets a dedicated thread (`run`, `begin`, `detach`), because a
/// shared pool could deadlock. The node's slots bound the number of such threads. Work that only computes or does file
/// I/O shares a pool (`runPooled`), because transfers have hundreds of such jobs at once, more than there are CPUs.
///
/// For an untrusted `DiskWrite.account`, `runPooled`, `compute` and `forEach` use other threads, with a low priority.
package enum BlockingThread {
    /// The nice value of Dispatch's background threads: a tenth of the default weight.
    private static let lowPriority: Int32 = 10
    private static let lowPriorityThreadsMax = max(1, min(8, sysconf(Int32(_SC_NPROCESSORS_ONLN))))
    /// A thread inherits the priority of its creator, and Dispatch needs `CAP_SYS_NICE` to reset that of a new worker.
    private static let canRaisePriority = begin { setNice(1) && setNice(0) }.wait()

    private static var hasLowPriority: Bool { DiskWrite.account?.isUntrusted == true && canRaisePriority }

    private final class Job {
        let body: () -> Void
        init(_ body: @escaping () -> Void) { self.body = body }
    }

    /// Runs `body` on a dedicated thread and returns its result; cancellation does not interrupt it.
    package static func run<Value: Sendable>(_ body: @escaping @Sendable () throws -> Value) async throws -> Value {
        try await withCheckedThrowingContinuation { continuation in
            let thread = start { continuation.resume(with: Result(catching: body)) }
            if let thread { pthread_detach(thread) }
        }
    }

    /// Runs `body` on a dedicated thread; its argument returns whether this task was cancelled.
    package static func runCancellable<Value: Sendable>(
        _ body: @escaping @Sendable (_ isStopped: @escaping @Sendable () -> Bool) throws -> Value
    ) async throws -> Value {
        let stop = Atomic(false)
        return try await withTaskCancellationHandler {
            try await run { try body { stop.load(ordering: .relaxed) } }
        } onCancel: {
            stop.store(true, ordering: .relaxed)
        }
    }

    /// Runs `body` on Dispatch's small thread pool; cancellation does not interrupt it.
    ///
    /// `body` must not wait for other work.
    package static func runPooled<Value: Sendable>(
        _ body: @escaping @Sendable () throws -> Value
    ) async throws -> Value {
        let account = DiskWrite.account
        return try await withCheckedThrowingContinuation { continuation in
            DispatchQueue.global(qos: hasLowPriority ? .background : .default).async {
                continuation.resume(with: DiskWrite.$account.withValue(account) { Result(catching: body) })
            }
        }
    }

    /// Starts `body` on another thread and returns a handle to wait for its result.
    package static func begin<Value: Sendable>(_ body: @escaping @Sendable () -> Value) -> Pending<Value> {
        let pending = Pending<Value>()
        pending.thread.withLock { $0 = start { pending.value.withLock { $0 = body() } } }
        return pending
    }

    /// Like `begin`, for work that only computes or does file I/O, and starts no program.
    package static func compute<Value: Sendable>(_ body: @escaping @Sendable () -> Value) -> Pending<Value> {
        guard hasLowPriority else { return begin(body) }
        return begin {
            // This is the caller's thread if no new one could be started.
            setNice(lowPriority)
            defer { setNice(0) }
            return body()
        }
    }

    /// Calls `body` once for each index in `0..<count`, on all CPUs, and blocks until all calls have returned.
    package static func forEach(_ count: Int, _ body: @Sendable (Int) -> Void) {
        // Dispatch runs these iterations at the default priority, whatever the caller's is.
        guard hasLowPriority else { return DispatchQueue.concurrentPerform(iterations: count, execute: body) }
        let remaining = Mutex(0..<count)
        withoutActuallyEscaping(body) { body in
            let threads = (0..<min(count, lowPriorityThreadsMax)).map { _ in
                compute { while let index = remaining.withLock({ $0.popFirst() }) { body(index) } }
            }
            for thread in threads { thread.wait() }
        }
    }

    /// Starts `body` on a detached thread.
    package static func detach(_ body: @escaping @Sendable () -> Void) {
        if let thread = start(body) { pthread_detach(thread) }
    }

    /// The future result of a thread.
    package final class Pending<Value: Sendable>: Sendable {
        fileprivate let value = Mutex<Value?>(nil)
        /// Nil once the thread has been joined.
        fileprivate let thread = Mutex<pthread_t?>(nil)

        fileprivate init() {}

        /// Blocks until the result is available.
        package func wait() -> Value {
            thread.withLock { thread in
                if let running = thread { pthread_join(running, nil) }
                thread = nil
            }
            guard let made = value.withLock(\.self) else { preconditionFailure("the thread ended without a value") }
            return made
        }
    }

    /// Sets the priority of the calling thread and of those that it starts; has no effect if it could not be undone.
    package static func setLowPriority(_ isLow: Bool) { if canRaisePriority { setNice(isLow ? lowPriority : 0) } }

    /// On Linux, this changes only the calling thread (setpriority(2)).
    @discardableResult
    private static func setNice(_ value: Int32) -> Bool { setpriority(.init(PRIO_PROCESS.rawValue), 0, value) == 0 }

    /// Starts a thread; if that fails, runs `body` on the calling thread and returns nil.
    private static func start(_ body: @escaping () -> Void) -> pthread_t? {
        let account = DiskWrite.account
        let job = Unmanaged.passRetained(Job { DiskWrite.$account.withValue(account, operation: body) })
        var thread = pthread_t()
        let code = pthread_create(
            &thread, nil,
            { argument in
                guard let argument else { return nil }
                Unmanaged<Job>.fromOpaque(argument).takeRetainedValue().body()
                return nil
            }, job.toOpaque())
        guard code == 0 else {
            job.takeRetainedValue().body()
            return nil
        }
        return thread
    }
}
