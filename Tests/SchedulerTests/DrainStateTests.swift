import Scheduler
import Testing

struct DrainStateTests {
    private static func status(
        builds: Int = 0, steps: Int = 0, resultCount: UInt64 = 0, hasTargets: Bool = true, isReplicating: Bool = false
    ) -> DrainState.Status {
        var status = DrainState.Status()
        (status.builds, status.steps, status.resultCount) = (builds, steps, resultCount)
        (status.hasTargets, status.isReplicating) = (hasTargets, isReplicating)
        return status
    }

    private static func actions(timeout: Int = 60, _ sights: [(Int, DrainState.Status)]) -> [[DrainState.Action]] {
        var course = DrainState(timeout: .seconds(timeout))
        return sights.map { course.actions(for: $1, after: .seconds($0)) }
    }

    @Test func `a drain ends after the first replication pass during which the node had no work`() {
        let done: [DrainState.Action] = [.end(timedOut: false)]
        #expect(Self.actions([(0, Self.status()), (0, Self.status())]) == [[.replicate], done])
        let busy = Self.actions([
            (0, Self.status(builds: 1)), (1, Self.status(builds: 1)), (2, Self.status(steps: 1)),
            // The work ends during a pass, and a short step starts and ends during the next one.
            (3, Self.status(resultCount: 1, isReplicating: true)), (3, Self.status(resultCount: 1)),
            (3, Self.status(resultCount: 2)),
            (3, Self.status(resultCount: 2)),
        ])
        #expect(busy == [[.replicate], [], [.replicate], [], [.replicate], [.replicate], done])
    }

    @Test func `builds migrate after half the timeout or ten seconds, if another node is in service`() {
        let (busy, alone) = (
            Self.status(builds: 1, isReplicating: true), Self.status(builds: 1, hasTargets: false, isReplicating: true)
        )
        let actions =
            Self.actions([(9, busy), (10, alone), (10, busy)]) + Self.actions(timeout: 4, [(1, busy), (2, busy)])
        #expect(actions == [[], [], [.migrateBuilds], [], [.migrateBuilds]])
    }

    @Test func `steps are evicted shortly before the timeout, which then ends the drain`() {
        let late = Self.actions([
            (54, Self.status(steps: 1, isReplicating: true)),
            (55, Self.status(steps: 1, hasTargets: false, isReplicating: true)),
            (55, Self.status(steps: 1, isReplicating: true)), (60, Self.status(isReplicating: true)),
        ])
        #expect(late == [[], [], [.evictSteps], [.end(timedOut: true)]])
        #expect(Self.actions(timeout: 0, [(0, Self.status(steps: 1))]) == [[.evictSteps, .end(timedOut: true)]])
    }
}
