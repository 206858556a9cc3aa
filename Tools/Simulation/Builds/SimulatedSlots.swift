internal import ClusterModel
internal import Scheduler
internal import Solver

/// The slots of a node and its queue: it stands in for `Slots`, `WaitingSteps` and `Rebalancer`.
///
/// The node has a processor for each slot. Steps in spare slots bring none: all steps slow down alike while those run.
final class SimulatedSlots {
    private unowned let node: SimulatedNode
    private var queue: SlotQueue
    private var rebalancer: RebalancePolicy
    /// The oldest first.
    private(set) var waiting: [SimulatedRun] = []
    private var movable: [RebalancePolicy.Step] = []
    private var isScouting = false
    private var wakeAt: MonotonicInstant?
    /// The steps that run, with the work that each had left at `countedAt`.
    private var working: [(run: SimulatedRun, seconds: Double)] = []
    private var countedAt = MonotonicInstant.zero
    /// Times that the steps have changed: an end that was planned before does not count.
    private var changes = 0
    private var world: BuildWorld { node.world }

    init(_ node: SimulatedNode) {
        self.node = node
        let slots = node.world.settings.slots
        queue = SlotQueue(slots: slots, spareSlots: SlotQueue.spareSlots(beside: slots), waitingMax: .max)
        rebalancer = RebalancePolicy(node: node.id)
    }

    func wouldGrantSpareSlot(to step: SlotRequest) -> Bool { queue.wouldGrantSpareSlot(to: step, at: world.now) }

    func expectedWait(of step: DurationEstimate, isWaiting: Bool) -> Double {
        queue.expectedWait(of: step, behind: node.executor.arriving, isWaiting: isWaiting, at: world.now)
    }

    func add(_ run: SimulatedRun) {
        let execution = run.first
        run.phase = .queued(since: world.now)
        waiting.append(run)
        if let excludedNodes = execution.excludedNodes, world.settings.movesSteps {
            movable.append(
                RebalancePolicy.Step(
                    number: run.number, since: world.now, inputs: execution.assignment.inputs, excludedNodes: excludedNodes,
                    estimate: execution.estimate))
            node.rebalancesFrom = min(node.rebalancesFrom, movable[movable.count - 1].canMoveAnywhereFrom)
        }
        decide(
            .requested(
                run.number,
                SlotRequest(build: execution.build, isFromPeer: execution.coordinator != node.id, estimate: execution.estimate)))
        if !isScouting { scoutLater() }
    }

    /// The run has ended, or waits no longer.
    func remove(_ run: SimulatedRun) {
        _ = take(run.number)
        changeWork { $0.removeAll { $0.run === run } }
        decide(.left(run.number))
    }

    /// The step begins in its slot.
    func work(on run: SimulatedRun) { changeWork { $0.append((run, run.first.cost.seconds)) } }

    private var speed: Double { min(1, Double(queue.slots) / Double(max(1, working.count))) }

    private func changeWork(_ change: (inout [(run: SimulatedRun, seconds: Double)]) -> Void) {
        let done = (world.now - countedAt).inSeconds * speed
        for index in working.indices { working[index].seconds -= done }
        countedAt = world.now
        change(&working)
        changes += 1
        guard let (run, seconds) = working.min(by: { $0.seconds < $1.seconds }) else { return }
        node.after(.seconds(max(0, seconds) / speed)) { [self, planned = changes] in
            if changes == planned { node.executor.complete(run) }
        }
    }

    private func take(_ number: Int) -> SimulatedRun? {
        guard let index = waiting.firstIndex(where: { $0.number == number }) else { return nil }
        if let place = movable.firstIndex(where: { $0.number == number }) { movable.remove(at: place) }
        let first = movable.indices.lazy.map { self.movable[$0].canMoveAnywhereFrom }.min()
        node.rebalancesFrom = first ?? MonotonicInstant(nanoseconds: .max)
        return waiting.remove(at: index)
    }

    private func decide(_ event: SlotQueue.Event) {
        let effects = queue.handle(event, at: world.now)
        node.load = (queue.runningCount, queue.waitingCount)
        for case .grant(let number, _) in effects {
            guard let run = take(number) else { continue }
            world.audit.note(run, passes: waiting)
            node.executor.begin(run)
        }
        guard let next = queue.wakeAt, next != wakeAt else { return }
        wakeAt = next
        node.after(next - world.now) { self.decide(.woke) }
    }

    private func scoutLater() {
        isScouting = !movable.isEmpty
        if isScouting { node.after(RebalancePolicy.interval) { [self] in rebalancer(.due(movable, peers: node.known)) } }
    }

    private func rebalancer(_ event: RebalancePolicy.Event) {
        for effect in rebalancer.handle(event, at: world.now) {
            switch effect {
            case .requeue(let number, let free):
                guard let run = take(number) else { continue }
                world.outcome.moves += 1
                node.executor.end(run, .requeued(for: free))
            case .ask(let query):
                return node.offers(query, isWaiting: true, within: RebalancePolicy.queryTimeout) {
                    self.rebalancer(.offered($0))
                }
            }
        }
        scoutLater()
    }
}
