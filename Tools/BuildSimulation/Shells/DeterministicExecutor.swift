internal import ClusterModel
internal import Glibc

/// Runs Swift tasks on the calling thread, one job at a time, in an order that a seed decides.
///
/// While `intercept` runs, every job that this thread hands to the global executor is queued here instead; other threads
/// are not affected. A task executor preference would not do: unstructured tasks do not inherit it, and the runtime may
/// drain a contended actor on the global executor.
final class DeterministicExecutor {
    private typealias Enqueue = @convention(thin) (UnownedJob) -> Void
    private typealias Hook = @convention(thin) (UnownedJob, Enqueue) -> Void

    /// The thread-local key of the executor that intercepts a thread's jobs.
    private static let threadKey: pthread_key_t = {
        var key = pthread_key_t()
        guard pthread_key_create(&key, nil) == 0 else { preconditionFailure("cannot create a thread-local key") }
        return key
    }()

    private static let installHook: Void = {
        guard let symbol = dlsym(nil, "swift_task_enqueueGlobal_hook") else {
            preconditionFailure("the Swift runtime does not export swift_task_enqueueGlobal_hook")
        }
        symbol.assumingMemoryBound(to: Hook?.self).pointee = { job, enqueue in
            guard let executor = pthread_getspecific(DeterministicExecutor.threadKey) else { return enqueue(job) }
            Unmanaged<DeterministicExecutor>.fromOpaque(executor).takeUnretainedValue().ready.append(job)
        }
    }()

    /// The runtime represents the global executor by two null words.
    private static let global = unsafeBitCast((0, 0), to: UnownedSerialExecutor.self)

    private var ready: [UnownedJob] = []
    private var random: SplitMix64

    init(seed: UInt64) { random = SplitMix64(seed: seed) }

    /// Queues the jobs that this thread creates during `body`.
    func intercept<Value>(_ body: () -> Value) -> Value {
        Self.installHook
        pthread_setspecific(Self.threadKey, Unmanaged.passUnretained(self).toOpaque())
        defer { pthread_setspecific(Self.threadKey, nil) }
        return body()
    }

    /// Runs jobs in random order until all tasks are suspended.
    ///
    /// It must not be called from one of those jobs.
    func runUntilIdle() {
        while !ready.isEmpty {
            ready.swapAt(random.below(ready.count), ready.count - 1)
            ready.removeLast().runSynchronously(on: Self.global)
        }
    }
}
