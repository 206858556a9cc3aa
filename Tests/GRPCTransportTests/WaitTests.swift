import Foundation
import Synchronization
import Testing

@testable import GRPCTransport

@Suite(.timeLimit(.minutes(1)))
struct WaitTests {
    /// Whoever cancels a task holds a lock of the runtime while the task's handlers run; resuming the task takes the same one.
    @Test(arguments: 1...10)
    func `a task goes on that is woken while it is cancelled`(round: Int) async {
        let connection = HTTP2Connection(.client, limits: HTTP2Limits())
        let state = CallState(messageBytesMax: 1)
        let task = Task { await connection.wait(on: state, \.readers) { true } }
        while connection.locked({ state.readers.isEmpty }) { await Task.yield() }
        let isCancelling = Atomic(false)
        connection.locked {
            Thread.detachNewThread {
                isCancelling.store(true, ordering: .releasing)
                task.cancel()
            }
            while !isCancelling.load(ordering: .acquiring) { sched_yield() }
            // Most often the canceller now waits for the lock that is held here.
            for _ in 0..<1_000 { sched_yield() }
            connection.wake(&state.readers)
        }
        await task.value
    }
}
