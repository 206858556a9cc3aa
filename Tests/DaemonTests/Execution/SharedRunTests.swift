import Cluster
import ClusterModel
import Interfaces
import Logging
import OCI
import Solver
import Synchronization
import Tasks
import Testing

@testable import Daemon
@testable import Execution
@testable import NodeFixtures

@Suite(.timeLimit(.minutes(1)))
struct SharedRunTests {
    /// Records the events that a follower receives, as text.
    private final class RecordingFollower: Sendable {
        let messages = Mutex<[String]>([])

        var received: [String] { messages.withLock { $0 } }
        var follower: SharedRun.Follower {
            .init(
                observer: .init(
                    started: { self.add("started") }, log: { self.add("\($0):" + String(decoding: $1, as: UTF8.self)) },
                    progress: { self.add("\($0.id) \($0.current)\($0.isDone ? " done" : "")") },
                    attemptBegan: { self.add("attempt \($0.node.rawValue) \($0.nodeName)") }))
        }

        private func add(_ message: String) { messages.withLock { $0.append(message) } }
    }

    private static let outcome = StepRequest.Outcome.failed(VertexFailure("exit code: 3", exitCode: 3))

    @Test func `a late follower receives the output from the beginning, then new output and the outcome`() async throws
    {
        let run = SharedRun(abandon: { Issue.record("somebody waits") }, orphaned: { _, _ in })
        let (early, late) = (RecordingFollower(), RecordingFollower())
        let first = try #require(run.join(early.follower))
        run.observer.progress(ProgressStatus("pull", current: 1, total: 2))
        run.observer.progress(ProgressStatus("pull", current: 2, total: 2, isDone: true))
        run.observer.started()
        run.observer.attemptBegan(StepStart(node: PeerID(rawValue: 7), nodeName: "n7"))
        run.observer.log(1, Array("one".utf8))
        let second = try #require(run.join(late.follower))
        run.observer.log(2, Array("two".utf8))
        run.end(.success(Self.outcome))
        #expect(early.received == ["pull 1", "pull 2 done", "started", "attempt 7 n7", "1:one", "2:two"])
        #expect(late.received == ["started", "pull 2 done", "attempt 7 n7", "1:one", "2:two"])
        for number in [first, second] {
            guard case .failed(let failure) = try await run.outcome(for: number) else {
                Issue.record("another outcome")
                return
            }
            #expect(failure.exitCode == 3)
        }
    }

    @Test func `a run is cancelled when its last follower leaves, not its first`() async throws {
        let isAbandoned = Mutex(false)
        let run = SharedRun(
            abandon: { isAbandoned.withLock { $0 = true } }, orphaned: { _, _ in Issue.record("nobody was lost") })
        let numbers = try [RecordingFollower(), RecordingFollower()].map { try #require(run.join($0.follower)) }
        for (number, isLast) in zip(numbers, [false, true]) {
            let waiting = Task { try await run.outcome(for: number) }
            waiting.cancel()
            await #expect(throws: CancellationError.self) { try await waiting.value }
            #expect(isAbandoned.withLock { $0 } == isLast)
        }
        // The run is being cancelled, so a new follower must start another one.
        #expect(run.join(RecordingFollower().follower) == nil)
    }

    @Test func `a run whose requester is lost is kept, and cancelled after the orphan timeout`() async throws {
        let (ends, ended) = AsyncStream.makeStream(of: Void.self)
        let lines = LogLines()
        let orphans = OrphanedRuns(
            jobs: TaskRegistry(), logger: Logger(label: "test") { _ in lines }, clock: SystemClock(),
            orphanTimeout: .milliseconds(1), activities: Activities())
        let run = SharedRun(abandon: { ended.finish() }, orphaned: { orphans.keep($0, $1, step: "RUN make") })
        run.observer.started()
        let (coordinator, executor) = MemoryStream.pair()
        var follower = RecordingFollower().follower
        let link = RequesterConnection()
        follower.link = link
        let number = try #require(run.join(follower))
        coordinator.breakLink()
        _ = try? await link.detectingLoss { try await executor.receive() }
        let waiting = Task { try await run.outcome(for: number) }
        waiting.cancel()
        await #expect(throws: CancellationError.self) { try await waiting.value }
        for await _ in ends {}
        #expect(lines.lines(with: "the step keeps running").count == 1)
        #expect(run.join(RecordingFollower().follower) == nil)
    }
}
