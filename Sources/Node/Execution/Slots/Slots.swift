internal import Admission
package import ClusterModel
internal import Interfaces
package import Scheduler
internal import Solver
internal import Synchronization
package import Tasks

/// Limits the concurrency of one kind of work, such as exec steps: the shell of `SlotQueue`.
package actor Slots {
    /// The queue has reached its maximum length.
    struct Full: Error {
        var waiting: Int
    }

    /// Shows or ends a progress line; `holders` are the builds in the slots, longest-running first.
    package typealias Notice = @Sendable (_ wait: SlotWait, _ holders: [BuildID], _ isOver: Bool) -> Void

    /// What a step knows of its slot.
    package struct Slot: Sendable {
        let isSpare: Bool
        /// Takes the CPUs that the step uses now.
        let reportCPUs: @Sendable (Double) -> Void
    }

    /// The minimum time between memory readings.
    private static let memoryPollInterval = Duration.seconds(1)

    /// The minimum time between progress lines of one wait that differ only in the builds that they list.
    private static let holdersUpdateInterval = Duration.seconds(30)

    /// The number of slots, excluding spare and lent ones.
    package nonisolated let count: Int
    private var queue: SlotQueue
    /// The grant of each waiting request, whose value says whether the slot is a spare one.
    private var grants: [SlotQueue.Ticket: Promise<Bool>] = [:]
    private var tickets = 0
    /// Caches `queue.holders` until the next event, because thousands of waiting requests may read it.
    private var knownHolders: [BuildID]?
    private let clock: any NodeClock
    private let memory: (@Sendable () -> StepMemory?)?
    private var memoryReadAt: MonotonicInstant?
    private let load = Mutex((running: 0, queued: 0, lent: 0))

    /// `memory` returns how much memory all the work uses and may use; without it, memory is ignored.
    ///
    /// `extra` is the number of extra slots, by default `count`. See `SlotQueue` for `lendsSlots`.
    package init(
        count: Int, spare: Int = 0, extra: Int? = nil, lendsSlots: Bool = false,
        waitingMax: Int = SlotQueue.waitingMaxDefault, clock: any NodeClock,
        memory: (@Sendable () -> StepMemory?)? = nil
    ) {
        self.count = count
        self.clock = clock
        self.memory = memory
        // The scheduler places no steps on a node without slots.
        queue = SlotQueue(
            slots: max(1, count), spareSlots: spare, extraSlots: extra ?? count, hasPrioritySlot: true,
            lendsSlots: lendsSlots, waitingMax: waitingMax)
    }

    /// The numbers of running and queued steps, readable without entering the actor.
    package nonisolated var current: (running: Int, queued: Int) { load.withLock { ($0.running, $0.queued) } }

    /// The number of slots including those that steps with little CPU use lend.
    package nonisolated var effectiveCount: Int { count + load.withLock { $0.lent } }

    /// The estimated needs of the running and queued steps.
    package var demand: StepDemand { queue.demand }

    /// The CPUs that the running steps are known to use.
    package var busyCPUs: Double { queue.busyCPUs }

    /// Runs `body` in a slot; `notice` receives the reason for each long wait.
    ///
    /// - Throws: `CancellationError` if the task is cancelled while it waits, and `Full`.
    package nonisolated func withSlot<T: Sendable>(
        _ request: SlotRequest, notice: @escaping Notice = { _, _, _ in },
        _ body: @Sendable (Slot) async throws -> T
    ) async throws -> T {
        try Task.checkCancellation()
        let (ticket, grant) = await enter(request)
        do {
            let isSpare: Bool = try await wait(for: grant, ticket, request.scope, notice)
            let value = try await body(
                Slot(isSpare: isSpare) { cpus in Task { await self.record(cpus: cpus, of: ticket) } })
            await leave(ticket)
            return value
        } catch {
            await leave(ticket)
            throw error
        }
    }

    /// Whether a step that arrived now would start at once in a spare slot.
    package func wouldGrantSpareSlot(to request: SlotRequest) -> Bool {
        queue.wouldGrantSpareSlot(to: request, at: now)
    }

    /// Returns the wait that `SlotQueue` expects, in seconds.
    func expectedWait(of step: StepEstimate, behind arriving: [StepEstimate?], isWaiting: Bool) -> Double {
        queue.expectedWait(of: step, behind: arriving, isWaiting: isWaiting, at: now)
    }

    /// Whether a step of this size would wait for memory.
    func lacksMemory(for bytes: Int64, behind arriving: [StepEstimate?]) -> Bool {
        if queue.runningCount > 0 || !arriving.isEmpty { readMemory() }
        return queue.lacksMemory(for: bytes, behind: arriving)
    }

    private nonisolated func wait(
        for grant: Promise<Bool>, _ ticket: SlotQueue.Ticket, _ scope: CacheScope, _ notice: @escaping Notice
    ) async throws -> Bool {
        if let outcome = grant.outcome { return try outcome.get() }
        // The child task is cancelled and awaited at the end of this scope.
        async let _: Void = watch(ticket, scope, notice)
        return try await grant.value
    }

    /// Reports the reason for a wait whenever it changes, until the task is cancelled.
    private func watch(_ ticket: SlotQueue.Ticket, _ scope: CacheScope, _ notice: Notice) async {
        var shown: (wait: SlotWait, holders: [BuildID], since: MonotonicInstant)?
        while (try? await clock.sleep(for: WaitNotice.delay)) != nil {
            // Only waiting steps benefit from the passing of time, so they drive the queue's timer.
            readMemory()
            if let wakeAt = queue.wakeAt, wakeAt <= now { handle(.woke) }
            guard let wait = queue.wait(of: ticket) else { continue }
            let holders = scope.isRoot ? self.holders : queue.holders(in: scope)
            if let shown, shown.wait == wait, now - shown.since < Self.holdersUpdateInterval || shown.holders == holders
            {
                continue
            }
            if let shown { notice(shown.wait, shown.holders, true) }
            notice(wait, holders, false)
            shown = (wait, holders, now)
        }
        if let shown { notice(shown.wait, shown.holders, true) }
    }

    private var holders: [BuildID] {
        let holders = knownHolders ?? queue.holders
        knownHolders = holders
        return holders
    }

    private var now: MonotonicInstant { .zero + clock.elapsed }

    /// Queues a request, which must `leave` whether or not it is granted.
    func enter(_ request: SlotRequest) -> (SlotQueue.Ticket, Promise<Bool>) {
        // A step on an empty node starts regardless of the available memory.
        if queue.runningCount > 0 { readMemory() }
        tickets += 1
        let grant = Promise<Bool>()
        grants[tickets] = grant
        handle(.requested(tickets, request))
        return (tickets, grant)
    }

    func leave(_ ticket: SlotQueue.Ticket) {
        // The next step must not wait for memory that this one has released.
        if grants.removeValue(forKey: ticket) == nil {
            memoryReadAt = nil
            if queue.waitingCount > 0 { readMemory() }
        }
        handle(.left(ticket))
    }

    private func record(cpus: Double, of ticket: SlotQueue.Ticket) {
        if queue.waitingCount > 0 { readMemory() }
        handle(.measured(ticket, cpus: cpus))
    }

    private func readMemory() {
        guard let memory, memoryReadAt.map({ now - $0 >= Self.memoryPollInterval }) ?? true else { return }
        memoryReadAt = now
        let reading = memory()
        handle(.memoryChanged(bytes: reading?.totalBytes, untrustedBytes: reading?.untrustedBytes))
        handle(.memoryHeld(bytes: reading?.heldBytes ?? 0))
    }

    private func handle(_ event: SlotQueue.Event) {
        let effects = queue.handle(event, at: now)
        knownHolders = nil
        let counts = (running: queue.runningCount, queued: queue.waitingCount, lent: queue.effectiveSlots - queue.slots)
        load.withLock { $0 = counts }
        for effect in effects {
            switch effect {
            case .grant(let ticket, let isSpare): grants.removeValue(forKey: ticket)?.fulfil(isSpare)
            case .refuse(let ticket): grants.removeValue(forKey: ticket)?.fail(Full(waiting: counts.queued))
            }
        }
    }
}
