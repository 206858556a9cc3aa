import ClusterModel
import Scheduler
import Solver
import Synchronization
import Tasks
import Testing

@testable import Daemon
@testable import Execution

struct SlotsTests {
    /// Counts concurrent work.
    private final class Meter: Sendable {
        private let state = Mutex((now: 0, most: 0, ran: 0))

        func enter() {
            state.withLock { state in
                state.now += 1
                state.ran += 1
                state.most = max(state.most, state.now)
            }
        }

        func leave() { state.withLock { $0.now -= 1 } }
        var most: Int { state.withLock { $0.most } }
        var ran: Int { state.withLock { $0.ran } }
        var now: Int { state.withLock { $0.now } }
    }

    /// Records the order in which work ran.
    private final class Journal: Sendable {
        private let state = Mutex<[String]>([])

        func add(_ name: String) { state.withLock { $0.append(name) } }
        var names: [String] { state.withLock { $0 } }
    }

    @Test(arguments: UInt64(0)..<32)
    func `concurrency never exceeds the slots, and cancellation leaks none`(seed: UInt64) async throws {
        var random = SplitMix64(seed: seed)
        let count = Int(random.next() % 4) + 1
        let slots = Slots(count: count, clock: SystemClock())
        let meter = Meter()
        let plans = (0..<64).map { _ in
            (isPeer: random.next() % 2 == 0, yields: random.next() % 8, cancels: random.next() % 3)
        }
        await withTaskGroup(of: Void.self) { group in
            for plan in plans {
                group.addTask {
                    await withTaskGroup(of: Void.self) { inner in
                        inner.addTask {
                            try? await slots.withSlot(isFromPeer: plan.isPeer) {
                                meter.enter()
                                defer { meter.leave() }
                                for _ in 0..<plan.yields { await Task.yield() }
                            }
                        }
                        guard plan.cancels == 0 else { return }
                        for _ in 0..<plan.yields { await Task.yield() }
                        inner.cancelAll()
                    }
                }
            }
        }
        #expect(meter.most <= count)
        #expect(meter.now == 0)
        #expect(slots.current == (running: 0, queued: 0))
        // No slot was leaked: as many bodies as there are slots run at once.
        await withTaskGroup(of: Void.self) { group in
            for _ in 0..<count {
                group.addTask {
                    try? await slots.withSlot {
                        meter.enter()
                        while meter.now < count { await Task.yield() }
                    }
                }
            }
        }
        #expect(slots.current == (running: 0, queued: 0))
    }

    @Test func `among equal builds, peers' work runs before this node's`() async throws {
        let slots = Slots(count: 1, clock: SystemClock())
        let journal = Journal()
        let (gate, opener) = AsyncStream.makeStream(of: Void.self)
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { try await slots.withSlot { for await _ in gate { return } } }
            while slots.current.running == 0 { await Task.yield() }
            for (number, name) in ["local 1", "peer 1", "local 2", "peer 2"].enumerated() {
                group.addTask {
                    try await slots.withSlot(isFromPeer: name.hasPrefix("peer"), for: BuildID(name)) {
                        journal.add(name)
                    }
                }
                while slots.current.queued <= number { await Task.yield() }
            }
            opener.yield()
            try await group.waitForAll()
        }
        #expect(journal.names == ["peer 1", "peer 2", "local 1", "local 2"])
    }

    @Test func `builds take turns regardless of their queue lengths`() async throws {
        let slots = Slots(count: 1, clock: SystemClock())
        let journal = Journal()
        let (gate, opener) = AsyncStream.makeStream(of: Void.self)
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { try await slots.withSlot(for: "wide") { for await _ in gate { return } } }
            while slots.current.running == 0 { await Task.yield() }
            let line = (1...4).map { "wide \($0)" } + ["one 1", "two 1", "one 2"]
            for (number, name) in line.enumerated() {
                group.addTask {
                    try await slots.withSlot(for: "\(name.prefix(3))") { journal.add(name) }
                }
                while slots.current.queued <= number { await Task.yield() }
            }
            opener.yield()
            try await group.waitForAll()
        }
        #expect(journal.names == ["wide 1", "one 1", "two 1", "wide 2", "one 2", "wide 3", "wide 4"])
    }

    @Test func `a cancelled waiter leaves the queue at once`() async throws {
        let slots = Slots(count: 1, clock: SystemClock())
        let (gate, opener) = AsyncStream.makeStream(of: Void.self)
        await withTaskGroup(of: Void.self) { group in
            group.addTask { try? await slots.withSlot { for await _ in gate { return } } }
            while slots.current.running == 0 { await Task.yield() }
            let waiter = Task {
                do {
                    try await slots.withSlot(isFromPeer: true) {}
                    return false
                } catch {
                    return error is CancellationError
                }
            }
            while slots.current.queued == 0 { await Task.yield() }
            waiter.cancel()
            #expect(await waiter.value)
            #expect(slots.current == (running: 1, queued: 0))
            opener.yield()
        }
        #expect(slots.current == (running: 0, queued: 0))
    }
}

extension Slots {
    fileprivate nonisolated func withSlot(
        isFromPeer: Bool = false, for build: BuildID = "build", _ body: @Sendable () async -> Void
    ) async throws {
        try await withSlot(SlotRequest(build: build, isFromPeer: isFromPeer)) { _ in await body() }
    }
}
