import Foundation
import Synchronization
import Testing

@testable import GRPCTransport

@Suite(.timeLimit(.minutes(1)))
struct WaitTests {
    /// Cancelling a task holds a runtime lock while its handlers run, and resuming the task takes the same lock.
    @Test(arguments: 1...10)
    func `waking a task while it is being cancelled does not deadlock`(round: Int) async {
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
            // The canceller is now most likely waiting for the lock held here.
            for _ in 0..<1_000 { sched_yield() }
            connection.wake(&state.readers)
        }
        await task.value
    }
}
