import Admission
import ClusterModel
import Scheduler
import Testing

struct FairShareTests {
    /// Queues 30 steps of ten builds of one team and then 30 of one build of another, and ends steps at random.
    ///
    /// Returns the teams in start order.
    private static func starts(slots: Int, seed: UInt64, check: ([Int]) -> Void) -> [Int] {
        var (queue, random) = (SlotQueue(slots: slots), SplitMix64(seed: seed))
        var (running, started): ([Int], [Int]) = ([], [])
        func send(_ event: SlotQueue.Event) {
            for case .grant(let ticket, _) in queue.handle(event, at: .zero) {
                running.append(ticket)
                started.append(ticket / 30)
            }
        }
        for ticket in 0..<60 {
            var request = SlotRequest(build: ticket < 30 ? "a\(ticket % 10)" : "b")
            request.account = Account(team: ticket < 30 ? "a" : "b")
            send(.requested(ticket, request))
        }
        while !running.isEmpty {
            let (ended, before) = (running.remove(at: Int.random(in: running.indices, using: &random)), started.count)
            let counts = [0, 1].map { team in running.count { $0 / 30 == team } }
            let areBothWaiting = [0, 1].allSatisfy { team in started.count { $0 == team } < 30 }
            send(.left(ended))
            if areBothWaiting { check([counts[started[before]], counts[1 - started[before]]]) }
        }
        return started
    }

    @Test(arguments: UInt64(0)..<32)
    func `a free slot goes to the team that runs fewer steps, however many builds it has`(seed: UInt64) {
        let started = Self.starts(slots: 2 + Int(seed % 5), seed: seed) { #expect($0[0] <= $0[1]) }
        #expect(started.count == 60)
    }

    @Test func `teams take turns in a single slot`() {
        #expect(Self.starts(slots: 1, seed: 0) { _ in } == (0..<60).map { $0 % 2 })
    }

    @Test func `a waiting step learns only of the builds of its own scope`() throws {
        var queue = SlotQueue(slots: 3)
        for (ticket, path) in ["a", "a/x", "b"].enumerated() {
            var request = SlotRequest(build: BuildID(path))
            request.scope = try #require(CacheScope(path))
            _ = queue.handle(.requested(ticket, request), at: .zero)
        }
        #expect(queue.holders(in: try #require(CacheScope("a/x"))) == ["a/x"])
    }
}
