import ClusterModel
import Scheduler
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

        init(slots: Int, spare: Int = 0, waitingMax: Int = 100, memory: Int64? = nil, peaks: [String: Int64] = [:]) {
            queue = SlotQueue(slots: slots, spareSlots: spare, waitingMax: waitingMax)
            send(.memoryChanged(bytes: memory))
            for (name, peak) in peaks { send(.measured(name: name, peakBytes: peak)) }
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
        var bench = Bench(slots: 8, memory: 100, peaks: ["link": 70, "test": 20, "huge": 500])
        bench.ask(SlotRequest(build: "a", name: "link"))
        bench.ask(SlotRequest(build: "b", name: "link"))
        bench.ask(SlotRequest(build: "c", name: "test"), times: 2)
        bench.ask(SlotRequest(build: "d", name: "huge", memoryBytesMax: 5))
        bench.ask(SlotRequest(build: "e", name: "huge"))
        #expect(bench.queue.wait(of: 2) == .memory(bytes: 70))
        bench.end(1, 2, 3, 5, 4)
        #expect(bench.started == [1, 3, 5, 2, 4, 6])
    }

    @Test func `actual memory use counts when it exceeds the estimates`() {
        var bench = Bench(slots: 2, memory: 100, peaks: ["link": 70])
        bench.ask(SlotRequest(build: "a", name: "new"))
        bench.send(.memoryHeld(bytes: 40))
        bench.ask(SlotRequest(build: "b", name: "link"))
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

    @Test(arguments: UInt64(0)..<32)
    func `every step eventually starts, within the slot, parallelism and memory limits`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        func pick(_ count: Int) -> Int { Int(random.next() % UInt64(count)) }
        let (slots, spare) = (1 + pick(4), pick(3))
        let peaks: [String: Int64] = ["0": 0, "1": 10, "2": 45, "3": 150]
        var bench = Bench(slots: slots, spare: spare, waitingMax: 1_000, memory: 100, peaks: peaks)
        var requests: [Int: SlotRequest] = [:]
        var gone: Set<Int> = []
        var faults: [String] = []
        while bench.tickets < 100 || gone.count < bench.tickets {
            let running = bench.started.map(abs).filter { !gone.contains($0) }
            let steps = running.compactMap { requests[$0] }
            let bytes = steps.reduce(0) { $0 + (peaks[$1.name] ?? 0) }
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
                    stepsMax: build == 0 ? 1 : nil, name: "\(pick(4))", isExclusive: pick(20) == 0)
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
