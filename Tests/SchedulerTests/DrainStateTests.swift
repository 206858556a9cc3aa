import Scheduler
import Testing

struct DrainStateTests {
    private static func sight(
        builds: Int = 0, steps: Int = 0, made: UInt64 = 0, hasTakers: Bool = true, isCopying: Bool = false
    ) -> DrainState.Sight {
        var sight = DrainState.Sight()
        (sight.builds, sight.steps, sight.made) = (builds, steps, made)
        (sight.hasTakers, sight.isCopying) = (hasTakers, isCopying)
        return sight
    }

    private static func orders(limit: Int = 60, _ sights: [(Int, DrainState.Sight)]) -> [[DrainState.Order]] {
        var course = DrainState(limit: .seconds(limit))
        return sights.map { course.orders(for: $1, after: .seconds($0)) }
    }

    @Test func `an idle node ends after one pass, and a busy one after a pass without work`() {
        let done: [DrainState.Order] = [.end(isLate: false)]
        #expect(Self.orders([(0, Self.sight()), (0, Self.sight())]) == [[.copy], done])
        let busy = Self.orders([
            (0, Self.sight(builds: 1)), (1, Self.sight(builds: 1)), (2, Self.sight(steps: 1)),
            // The work ends during a pass, and a short step comes and goes during the next one.
            (3, Self.sight(made: 1, isCopying: true)), (3, Self.sight(made: 1)), (3, Self.sight(made: 2)),
            (3, Self.sight(made: 2)),
        ])
        #expect(busy == [[.copy], [], [.copy], [], [.copy], [.copy], done])
    }

    @Test func `builds are handed over after half of the limit or ten seconds, if a node takes them`() {
        let (busy, alone) = (
            Self.sight(builds: 1, isCopying: true), Self.sight(builds: 1, hasTakers: false, isCopying: true)
        )
        let orders = Self.orders([(9, busy), (10, alone), (10, busy)]) + Self.orders(limit: 4, [(1, busy), (2, busy)])
        #expect(orders == [[], [], [.handOver], [], [.handOver]])
    }

    @Test func `steps move shortly before the limit if a node takes them, and the limit ends all`() {
        let late = Self.orders([
            (54, Self.sight(steps: 1, isCopying: true)), (55, Self.sight(steps: 1, hasTakers: false, isCopying: true)),
            (55, Self.sight(steps: 1, isCopying: true)), (60, Self.sight(isCopying: true)),
        ])
        #expect(late == [[], [], [.moveSteps], [.end(isLate: true)]])
        #expect(Self.orders(limit: 0, [(0, Self.sight(steps: 1))]) == [[.moveSteps, .end(isLate: true)]])
    }
}
