internal import ClusterModel
internal import Scheduler
internal import Solver

/// A model of `Slots`, `WaitingSteps` and `SchedulerShell.rebalance`.
final class ModelSlots {
    private unowned let node: SimulatedNode
    private var queue: SlotQueue
    private var rebalancer: RebalancePolicy
    /// The oldest first.
    private(set) var waiting: [ModelRun] = []
    private var movable: [RebalancePolicy.Step] = []
    private var isRebalancing = false
    private var wakeAt: MonotonicInstant?
    private var cluster: BuildCluster { node.cluster }

    init(_ node: SimulatedNode) {
        self.node = node
        let slots = node.cluster.settings.slots
        queue = SlotQueue(slots: slots, spareSlots: SlotQueue.spareSlots(beside: slots), waitingMax: .max)
        rebalancer = RebalancePolicy(node: node.id)
    }

    func wouldGrantSpareSlot(to step: SlotRequest) -> Bool { queue.wouldGrantSpareSlot(to: step, at: cluster.now) }

    func expectedWait(of step: DurationEstimate, isWaiting: Bool) -> Double {
        queue.expectedWait(of: step, behind: node.model.executor.arriving, isWaiting: isWaiting, at: cluster.now)
    }

    func add(_ run: ModelRun) {
        let execution = run.first
        run.phase = .queued(since: cluster.now)
        waiting.append(run)
        if let excludedNodes = execution.excludedNodes, cluster.settings.rebalances {
            movable.append(
                RebalancePolicy.Step(
                    number: run.number, since: cluster.now, inputs: execution.assignment.inputs,
                    excludedNodes: excludedNodes,
                    estimate: execution.estimate))
            node.model.rebalancesFrom = min(node.model.rebalancesFrom, movable[movable.count - 1].canMoveAnywhereFrom)
        }
        decide(
            .requested(
                run.number,
                SlotRequest(
                    build: execution.build, isFromPeer: execution.coordinator != node.id, estimate: execution.estimate))
        )
        if !isRebalancing { scheduleRebalancing() }
    }

    /// Removes a run that has ended or was requeued.
    func remove(_ run: ModelRun) {
        _ = take(run.number)
        node.cpu.remove(run)
        decide(.left(run.number))
    }

    private func take(_ number: Int) -> ModelRun? {
        guard let index = waiting.firstIndex(where: { $0.number == number }) else { return nil }
        if let place = movable.firstIndex(where: { $0.number == number }) { movable.remove(at: place) }
        let first = movable.indices.lazy.map { self.movable[$0].canMoveAnywhereFrom }.min()
        node.model.rebalancesFrom = first ?? MonotonicInstant(nanoseconds: .max)
        return waiting.remove(at: index)
    }

    private func decide(_ event: SlotQueue.Event) {
        let effects = queue.handle(event, at: cluster.now)
        node.model.load = (queue.runningCount, queue.waitingCount)
        for case .grant(let number, _) in effects {
            guard let run = take(number) else { continue }
            cluster.checker.slotGranted(to: run, before: waiting)
            node.model.executor.begin(run)
        }
        guard let next = queue.wakeAt, next != wakeAt else { return }
        wakeAt = next
        node.after(next - cluster.now) { self.decide(.woke) }
    }

    private func scheduleRebalancing() {
        isRebalancing = !movable.isEmpty
        if isRebalancing {
            node.after(RebalancePolicy.interval) { [self] in rebalance(.due(movable, peers: node.known)) }
        }
    }

    private func rebalance(_ event: RebalancePolicy.Event) {
        for effect in rebalancer.handle(event, at: cluster.now) {
            switch effect {
            case .requeue(let number, let free):
                guard let run = take(number) else { continue }
                cluster.outcome.moves += 1
                node.model.executor.end(run, .requeued(for: free))
            case .prefetch: preconditionFailure("the model has no step that can prefetch")
            case .ask(let query):
                return node.model.offers(query, isWaiting: true, timeout: RebalancePolicy.queryTimeout) {
                    self.rebalance(.offered($0))
                }
            }
        }
        scheduleRebalancing()
    }
}
