internal import Dispatch
internal import Synchronization

/// Runs tasks on one thread at a time, outside Swift's thread pool, so that long computations do not stall other tasks.
///
/// An actor's work runs on the executor of its caller, so a task must return to the pool before it calls a shared one.
package final class QueueExecutor: TaskExecutor {
    private struct Entry: Sendable {
        weak var executor: QueueExecutor?
    }

    private static let all = Mutex<[String: Entry]>([:])

    private let queue = DispatchQueue(label: "peerbuild.computation")

    package init() {}

    /// Returns the executor with a name, which exists for as long as it is in use.
    package static func named(_ name: String) -> QueueExecutor {
        all.withLock { all in
            all = all.filter { $0.value.executor != nil }
            let executor = all[name]?.executor ?? QueueExecutor()
            all[name] = Entry(executor: executor)
            return executor
        }
    }

    package func enqueue(_ job: consuming ExecutorJob) {
        let job = UnownedJob(job)
        queue.async { job.runSynchronously(on: self.asUnownedTaskExecutor()) }
    }
}
