import Admission
import ClusterModel
import Scheduler
import SeedFixtures
import Testing

@testable import Solver

struct SlotQueueTests {
    /// A slot queue with a clock and tickets that count from 1.
    private struct Bench {
        var queue: SlotQueue
        var now = MonotonicInstant.zero
        var tickets = 0
        /// The tickets in start order; negative for a spare slot.
        var started: [Int] = []
        var refused: [Int] = []

        init(slots: Int, spare: Int = 0, waitingMax: Int = 100, memory: Int64? = nil) {
            queue = SlotQueue(slots: slots, spareSlots: spare, waitingMax: waitingMax)
            send(.memoryChanged(bytes: memory))
        }

        mutating func send(_ event: SlotQueue.Event) {
            for effect in queue.handle(event, at: now) {
                switch effect {
                case .grant(let ticket, let isSpare): started.append(isSpare ? -ticket : ticket)
                case .refuse(let ticket): refused.append(ticket)
                }
            }
        }

        mutating func ask(_ request: SlotRequest, times: Int = 1) {
            for _ in 0..<times {
                tickets += 1
                send(.requested(tickets, request))
            }
        }

        mutating func end(_ tickets: Int...) { for ticket in tickets { send(.left(ticket)) } }

        mutating func pass(seconds: Int) {
            let end = now + .seconds(seconds)
            while let wake = queue.wakeAt, wake <= end {
                now = wake
                send(.woke)
            }
            now = end
        }
    }

    private static func step(
        _ build: BuildID, bytes: Int64 = 0, cpus: Double? = nil, seconds: Double = 0, of account: Account = .root
    ) -> SlotRequest {
        var request = SlotRequest(build: build, estimate: StepEstimate(seconds: seconds, chainSeconds: 0))
        request.estimate?.memoryBytes = bytes
        request.estimate?.cpus = cpus
        request.account = account
        return request
    }

    @Test func `another team's small steps overtake a large step only for a while`() {
        var bench = Bench(slots: 8, memory: 100)
        let small = Self.step("small", bytes: 20, seconds: 10, of: Account(team: "shop"))
        bench.ask(small)
        bench.ask(Self.step("large", bytes: 90, of: Account(team: "bank")))
        // Each small step arrives before the previous one ends.
        var previous = 1
        for _ in 0..<8 where !bench.started.contains(2) {
            bench.pass(seconds: 5)
            bench.ask(small)
            bench.end(previous)
            previous = bench.tickets
        }
        #expect(bench.started.starts(with: [1, 3, 4, 5, 6, 7, 2]))
    }

    @Test func `a step that ends in time overtakes a large step however long that has waited`() {
        var bench = Bench(slots: 8, memory: 100)
        bench.ask(Self.step("long", bytes: 50, seconds: 3_600))
        bench.ask(Self.step("large", bytes: 90))
        bench.pass(seconds: 60)
        bench.ask(Self.step("short", bytes: 20, seconds: 10))
        bench.ask(Self.step("longer", bytes: 20, seconds: 7_200))
        #expect(bench.started == [1, 3])
        let estimate = Self.step("", bytes: 40).estimate ?? StepEstimate(seconds: 0, chainSeconds: 0)
        #expect(bench.queue.lacksMemory(for: 40, behind: []))
        #expect(bench.queue.expectedWait(of: estimate, behind: [], at: bench.now) >= 10)
        #expect(bench.queue.demand.queuedBytes == 110 && bench.queue.demand.largestBytes == 90)
    }

    @Test func `trusted steps with little CPU use lend their slots, unless the slots were set`() {
        func started(cpus: Double?, lends: Bool = true, of account: Account = .root) -> Int {
            var bench = Bench(slots: 4)
            bench.queue = SlotQueue(slots: 4, lendsSlots: lends)
            bench.ask(Self.step("a", cpus: cpus, of: account), times: 40)
            return bench.started.count
        }
        #expect([nil, 8, 0.5, 0].map { started(cpus: $0) } == [4, 4, 8, 15])
        #expect(started(cpus: 0, lends: false) == 4 && started(cpus: 0, of: Account(untrusted: ["shop", "pr-1"])) == 4)
    }

    @Test func `steps lend their slots by what they use now, while half of the memory is free`() {
        func started(cpus: Double, heldBytes: Int64 = 0, estimate: Double? = nil) -> Int {
            var bench = Bench(slots: 2)
            bench.queue = SlotQueue(slots: 2, lendsSlots: true)
            bench.send(.memoryChanged(bytes: 100))
            bench.send(.memoryHeld(bytes: heldBytes))
            bench.ask(Self.step("a", cpus: estimate), times: 40)
            for ticket in 1...40 { bench.send(.measured(ticket, cpus: cpus)) }
            return bench.started.count
        }
        #expect([1, 0.5, 0].map { started(cpus: $0) } == [2, 4, 16])
        #expect(started(cpus: 0, estimate: 1) == 16 && started(cpus: 0, heldBytes: 51) == 2)
    }

    @Test func `one high-priority build at a time gets the priority slot of a full node`() {
        var bench = Bench(slots: 1)
        bench.queue = SlotQueue(slots: 1, hasPrioritySlot: true)
        bench.ask(SlotRequest(build: "hung"))
        bench.ask(SlotRequest(build: "normal"))
        #expect(bench.queue.wouldGrantSpareSlot(to: SlotRequest(build: "first", priority: .high), at: .zero))
        for build: BuildID in ["first", "second", "third"] { bench.ask(SlotRequest(build: build, priority: .high)) }
        #expect(bench.started == [1, -3] && bench.queue.holders == ["hung", "first"])
        bench.end(3)
        // A long step moves to a regular slot that becomes free, which frees the priority slot.
        bench.pass(seconds: 10)
        bench.end(1)
        bench.end(5, 4)
        #expect(bench.started == [1, -3, -4, -5, 2])
    }

    @Test func `the priority slot is granted beside an exclusive step, but not to a build that has a slot`() {
        var bench = Bench(slots: 1)
        bench.queue = SlotQueue(slots: 1, hasPrioritySlot: true)
        bench.ask(SlotRequest(build: "wide", priority: .high, isExclusive: true))
        bench.ask(SlotRequest(build: "wide", priority: .high))
        bench.ask(SlotRequest(build: "other", priority: .high))
        #expect(bench.started == [1, -3])
    }

    @Test func `a small build gets a spare slot at once beside a wide build, which keeps its slots`() {
        var bench = Bench(slots: 2, spare: 1)
        bench.ask(SlotRequest(build: "big", isFromPeer: true), times: 4)
        #expect(
            ["big", "small"].map { bench.queue.wouldGrantSpareSlot(to: SlotRequest(build: $0), at: .zero) } == [
                false, true,
            ])
        bench.ask(SlotRequest(build: "small"), times: 2)
        bench.end(5, 1)
        #expect(bench.started == [1, 2, -5, -6, 3])
    }

    @Test func `equal builds get no spare slot until a running step becomes long`() {
        var bench = Bench(slots: 1, spare: 1)
        for build: BuildID in ["a", "b", "c"] { bench.ask(SlotRequest(build: build)) }
        bench.pass(seconds: 2)
        #expect(bench.started == [1])
        bench.pass(seconds: 5)
        // The second step is long too, and takes over the regular slot.
        bench.end(1)
        #expect(bench.started == [1, -2, -3])
    }

    @Test func `priority overrides turns, and a build's parallelism limit overrides priority`() {
        var bench = Bench(slots: 2, spare: 1)
        bench.ask(SlotRequest(build: "low", priority: .low), times: 3)
        bench.ask(SlotRequest(build: "high", priority: .high, stepsMax: 2), times: 3)
        bench.ask(SlotRequest(build: "normal"))
        bench.end(1)
        #expect([bench.queue.wait(of: 6), bench.queue.wait(of: 7)] == [.limit(steps: 2), .slot])
        bench.end(2, 5, 7)
        #expect(bench.started == [1, 2, -4, 5, 7, 6, 3])
    }

    @Test func `a step waits until its memory fits, and is overtaken only by steps that leave room for it`() {
        var bench = Bench(slots: 8, memory: 100)
        bench.ask(Self.step("a", bytes: 70))
        bench.ask(Self.step("b", bytes: 70))
        bench.ask(Self.step("c", bytes: 20), times: 2)
        bench.ask(Self.step("d", bytes: 5))
        bench.ask(Self.step("e", bytes: 500))
        #expect(bench.queue.wait(of: 2) == .memory(bytes: 70))
        bench.end(1, 2, 3, 5, 4)
        #expect(bench.started == [1, 3, 5, 2, 4, 6])
    }

    @Test func `actual memory use counts when it exceeds the estimates`() {
        var bench = Bench(slots: 2, memory: 100)
        bench.ask(SlotRequest(build: "a"))
        bench.send(.memoryHeld(bytes: 40))
        bench.ask(Self.step("b", bytes: 70))
        #expect(bench.queue.wait(of: 2) == .memory(bytes: 70))
    }

    @Test func `no step overtakes or joins an exclusive step, and a full queue refuses other steps`() {
        var bench = Bench(slots: 4, spare: 2, waitingMax: 2)
        bench.ask(SlotRequest(build: "a"))
        bench.ask(SlotRequest(build: "b", isExclusive: true))
        bench.ask(SlotRequest(build: "c"), times: 2)
        bench.end(1)
        #expect(bench.started == [1, 2] && bench.refused == [4] && bench.queue.wait(of: 3) == .otherStep)
    }

    @Test(arguments: withCommitSeeds(0..<32))
    func `every step eventually starts, within the slot, parallelism and memory limits`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        func pick(_ count: Int) -> Int { Int(random.next() % UInt64(count)) }
        let (slots, spare) = (1 + pick(4), pick(3))
        let peaks: [Int64] = [0, 10, 45, 150]
        var bench = Bench(slots: slots, spare: spare, waitingMax: 1_000, memory: 100)
        var requests: [Int: SlotRequest] = [:]
        var gone: Set<Int> = []
        var faults: [String] = []
        while bench.tickets < 100 || gone.count < bench.tickets {
            let running = bench.started.map(abs).filter { !gone.contains($0) }
            let steps = running.compactMap { requests[$0] }
            let bytes = steps.reduce(0) { $0 + $1.memoryBytes }
            if steps.count > slots + spare { faults.append("\(steps.count) run") }
            if steps.count > 1, bytes > 100 || steps.contains(where: \.isExclusive) { faults.append("\(steps)") }
            if steps.count(where: { $0.stepsMax != nil }) > 1 { faults.append("beyond the limit") }
            if steps.isEmpty, bench.queue.waitingCount > 0 { faults.append("nothing runs") }
            guard faults.isEmpty else { break }
            bench.pass(seconds: pick(3))
            if bench.tickets < 100, pick(3) > 0 {
                let build = pick(6)
                let request = SlotRequest(
                    build: "\(build)", isFromPeer: build < 3, priority: BuildPriority.allCases[pick(3)],
                    stepsMax: build == 0 ? 1 : nil, isExclusive: pick(20) == 0,
                    estimate: Self.step("", bytes: peaks[pick(4)]).estimate)
                bench.ask(request)
                requests[bench.tickets] = request
            } else if !running.isEmpty {
                // Sometimes a ticket that is waiting or has already left.
                let ticket = pick(5) == 0 ? 1 + pick(bench.tickets) : running[pick(running.count)]
                gone.insert(ticket)
                bench.end(ticket)
            }
        }
        #expect(faults.isEmpty && bench.queue.runningCount + bench.queue.waitingCount == 0, "\(faults)")
    }
}
