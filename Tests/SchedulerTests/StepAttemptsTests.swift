import ClusterModel
import Scheduler
import Solver
import Testing

@Suite struct StepAttemptsTests {
    @Test func `starts on earlier nodes count towards the limit`() throws {
        var attempts = StepAttempts(count: StepAttempts.startsMax - 1)
        _ = try attempts.start()
        #expect(throws: VertexFailure.self) { try attempts.start() }
    }

    @Test func `a start has the first cause since the previous one, unless its node reports another`() {
        var attempts = StepAttempts()
        attempts.interrupted(by: .drain)
        var causes = [attempts.started(reporting: nil)]
        attempts.interrupted(by: .nodeLost)
        attempts.interrupted(by: .drain)
        causes += [nil, .diskFull, nil].map { attempts.started(reporting: $0) }
        #expect(causes == [.first, .nodeLost, .diskFull, .rebuild])
    }
}
