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

    @Test func `a node collects garbage twice and lets a step run alone once`() {
        var attempts = StepAttempts()
        let actions = [.diskFull, .outOfMemory, .outOfMemory, .diskFull, .diskFull].map { attempts.next(after: $0) }
        let expected: [StepAttempts.Action] = [
            .retryHere(.collectGarbage(isLast: false)), .retryHere(.runAlone), .report,
            .retryHere(.collectGarbage(isLast: true)), .report,
        ]
        #expect(actions == expected)
        #expect(attempts.runsAlone)
    }

    @Test func `the retries on a node have one limit, whatever their causes`() {
        var attempts = StepAttempts()
        let failures = (0..<10).flatMap { _ in StepAttempts.Failure.allCases }
        let retries = failures.count { attempts.next(after: $0) != .report }
        #expect(retries == StepAttempts.retriesHereMax)
        attempts = StepAttempts(count: StepAttempts.startsMax)
        #expect(attempts.next(after: .corruptData) == .report)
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
