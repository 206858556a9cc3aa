/// Keeps the tasks that prefer it on a loop's thread.
///
/// Isolation to an actor of the loop is not enough: Swift 6.3 resumes a continuation on the task's preferred executor, by
/// default the cooperative thread pool, and only then switches to the actor.
package final class LoopTaskExecutor: TaskExecutor {
    private let loop: LoopThread

    package init(_ loop: LoopThread) { self.loop = loop }

    package func enqueue(_ job: consuming ExecutorJob) {
        let job = UnownedJob(job)
        loop.perform { [self] in
            job.runSynchronously(isolatedTo: loop.asUnownedSerialExecutor(), taskExecutor: asUnownedTaskExecutor())
        }
    }
}
