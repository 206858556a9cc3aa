internal import Dispatch
internal import Glibc
internal import Synchronization

/// Runs blocking work outside Swift's cooperative thread pool.
///
/// Work that waits for a process, a socket or a task gets a dedicated thread (`run`, `begin`, `detach`), because a
/// shared pool could deadlock. The node's slots bound the number of such threads. Work that only computes or does file
/// I/O shares a pool (`runPooled`), because transfers have hundreds of such jobs at once, more than there are CPUs.
package enum BlockingThread {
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
            DispatchQueue.global().async {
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
