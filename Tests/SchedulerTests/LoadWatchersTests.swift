import Scheduler
import Testing

@Suite struct LoadWatchersTests {
    private typealias Watchers = LoadWatchers<Int>

    /// Returns the watchers that each check notifies, given the free slots at that check.
    private func notified(of count: Int, freeSlots: [Int]) -> [[Int]] {
        var watchers = Watchers()
        for number in 0..<count { watchers.add(number, wasRebalancing: true, at: .zero) }
        return freeSlots.enumerated().map { index, free in
            watchers.check(freeSlots: free, isRebalancing: false, at: Watchers.interval * (index + 1))
        }
    }

    @Test func `a slot that is free briefly notifies few peers, the oldest first`() {
        #expect(notified(of: 30, freeSlots: [0, 1, 1, 1, 0, 3]) == [[], [0], [1], [2, 3], [], [4, 5, 6]])
    }

    @Test func `a slot that stays free notifies 100 peers within a second`() {
        #expect(Array(notified(of: 100, freeSlots: Array(repeating: 1, count: 20)).joined()) == Array(0..<100))
    }

    @Test func `a busy node reports a queue that stays empty, and ends every watch in time`() {
        var watchers = Watchers()
        watchers.add(1, wasRebalancing: false, at: .zero)
        watchers.add(2, wasRebalancing: true, at: .zero)
        let notified = [(5, true), (7, false), (8, false), (29, false), (30, false)].map { second, hasQueue in
            watchers.check(freeSlots: 0, isRebalancing: hasQueue, at: .seconds(second))
        }
        #expect(notified == [[], [], [2], [], [1]])
        #expect(watchers.isEmpty)
    }
}
