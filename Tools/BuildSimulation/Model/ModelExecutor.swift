internal import CacheMap
internal import ClusterModel
internal import OCI
internal import Scheduler
internal import Solver

/// A model of `Executor`, `SharedRun` and `ClaimRenewal`: local record, claim, inputs, slot, run, new record.
final class ModelExecutor {
    /// The value of `OrphanedRuns`.
    private static let gracePeriod = Duration.seconds(120)

    private unowned let node: SimulatedNode
    private(set) var runs: [ModelRun] = []
    /// The runs that others can join.
    private var claimed: [CacheKey: ModelRun] = [:]
    /// The estimates of the steps that are fetching their inputs.
    private(set) var arriving: [DurationEstimate?] = [] { didSet { node.model.arrivingCount = arriving.count } }
    /// The executions that have not been answered yet.
    private var open: [ModelExecution] = []
    private var count = 0
    private var cluster: BuildCluster { node.cluster }

    init(_ node: SimulatedNode) { self.node = node }

    /// Steps that a drain waits for.
    var stepCount: Int { max(open.count, runs.count) }

    func execute(_ execution: ModelExecution, answer: @escaping (ModelExecution.Outcome) -> Void) {
        execution.answer = answer
        open.append(execution)
        if execution.cost.takesSlot { node.lastStepAt = cluster.now }
        if execution.assignment.ignoresCache { start(execution, under: nil) } else { advance(execution, .started) }
    }

    /// Ends an execution that its coordinator cancelled, or whose coordinator was lost.
    func withdraw(_ execution: ModelExecution, isLost: Bool) {
        execution.answer = nil
        if let place = open.firstIndex(where: { $0 === execution }) { open.remove(at: place) }
        execution.claim?.end()
        execution.claim = nil
        leave(execution, isLost: isLost)
    }

    /// Removes this node's subscriptions and claims, as other nodes would when they detect its crash.
    func crash() {
        for execution in open { withdraw(execution, isLost: true) }
        for claim in runs.flatMap({ $0.claims ?? [] }) { claim.end() }
    }

    private func answer(_ execution: ModelExecution, _ outcome: ModelExecution.Outcome) {
        if let record = outcome.record { node.store.lease(record.result) }
        execution.answer?(outcome)
        withdraw(execution, isLost: false)
    }

    private func advance(_ execution: ModelExecution, _ event: ExecutionState.Event) {
        guard execution.answer != nil else { return }
        let key = execution.assignment.key
        switch execution.state.handle(event) {
        case .lookUp: advance(execution, .lookedUp(node.store.record(of: key)))
        case .claim(let rejected):
            let claim = ModelClaim(key, rejecting: rejected, from: node)
            execution.claim = claim
            claim.reply = { self.received($0, by: claim, of: execution) }
        case .confirm(let holder): node.store.confirm(key, at: holder) { self.advance(execution, .confirmed($0)) }
        case .take(let record): answer(execution, .merged(record))
        case .fail(let failure): preconditionFailure("no simulated step fails by itself: \(failure)")
        case .runUnclaimed: start(execution, under: nil)
        }
    }

    private func received(_ reply: ModelClaim.Reply, by claim: ModelClaim, of execution: ModelExecution) {
        let before = execution.subscription
        // Subscribe to the new run first, because a run without subscribers is cancelled.
        defer { if let before { before.run.node.model.executor.leave(before, isLost: false) } }
        execution.subscription = nil
        switch reply {
        case .granted:
            execution.claim = nil
            start(execution, under: claim)
        case .held(let holder):
            if node.reaches(cluster[holder]), let run = cluster[holder].model.executor.run(of: claim.key) {
                subscribe(execution, at: run)
            }
        case .outcome(let outcome):
            claim.end()
            advance(execution, .outcome(outcome))
        case .forgotten: preconditionFailure("a claim that waits for \(claim.key) was granted before")
        }
    }

    // MARK: Subscribers

    private func run(of key: CacheKey) -> ModelRun? { claimed[key] }

    private func subscribe(_ execution: ModelExecution, at run: ModelRun) {
        execution.subscription = run.subscribers.join().map { (run, $0) }
    }

    private func leave(_ execution: ModelExecution, isLost: Bool) {
        guard let subscription = execution.subscription else { return }
        execution.subscription = nil
        subscription.run.node.model.executor.leave(subscription, isLost: isLost)
    }

    private func leave(_ subscription: (run: ModelRun, number: Int), isLost: Bool) {
        follow(
            subscription.run.subscribers.leave(subscription.number, isLost: isLost && subscription.run.claims != nil),
            of: subscription.run)
    }

    private func follow(_ effect: StepSubscribers.Effect, of run: ModelRun) {
        switch effect {
        case .keepRunning: break
        case .startGracePeriod(let number):
            node.after(Self.gracePeriod) { self.follow(run.subscribers.gracePeriodExpired(number), of: run) }
        case .stop: if node.isUp { end(run, nil) }
        }
    }

    // MARK: Claim renewal

    /// Claims each run's key at its current arbiter.
    func notifyArbiters() {
        for run in runs {
            var search = ClaimSearch(key: run.key, claimant: node.id)
            if run.arbiter == nil, let first = search.nextArbiter(among: node.peers) {
                run.arbiter = first
            }
            guard let claims = run.claims, let arbiter = run.arbiter,
                !claims.contains(where: { $0.asked.contains(arbiter) })
            else { continue }
            keep(ModelClaim(run.key, from: node), for: run)
        }
    }

    private func keep(_ claim: ModelClaim, for run: ModelRun) {
        run.claims = (run.claims ?? []) + [claim]
        claimed[run.key] = run
        run.arbiters += claim.asked
        claim.reply = { [self] reply in
            switch reply {
            case .granted, .outcome(.failed): break
            case .held(let holder): if holder != node.id { follow(run.subscribers.superseded(), of: run) }
            case .outcome(.record(let record)):
                node.store.confirm(run.key, at: record.result.holders[0]) {
                    if let there = $0 { self.end(run, .merged(there)) }
                }
            case .forgotten:
                claim.end()
                run.claims?.removeAll { $0 === claim }
                notifyArbiters()
            }
        }
    }

    // MARK: Runs

    private func start(_ execution: ModelExecution, under claim: ModelClaim?) {
        if let claim, let run = run(of: claim.key) {
            keep(claim, for: run)
            run.joiners.append(execution)
            return subscribe(execution, at: run)
        }
        count += 1
        let run = ModelRun(number: count, on: node, for: execution)
        runs.append(run)
        if execution.cost.takesSlot { node.lastStepAt = cluster.now }
        subscribe(execution, at: run)
        if execution.cost.takesSlot { arriving.append(execution.estimate) }
        if let claim {
            keep(claim, for: run)
            if let record = node.store.record(of: run.key) { return end(run, .merged(record)) }
        }
        node.store.fetch(execution.assignment.inputs, while: { run.phase == .fetching }) { [self] failure in
            switch failure {
            case .inputLost(let index): return end(run, .inputLost(index))
            case .diskFull: return end(run, .refused(SimulatedStore.diskFull))
            case nil: break
            }
            guard execution.cost.takesSlot else { return begin(run) }
            arrived(run)
            node.model.slots.add(run)
        }
    }

    private func arrived(_ run: ModelRun) {
        if let index = arriving.firstIndex(of: run.first.estimate) { arriving.remove(at: index) }
    }

    /// Starts a run that has its slot, or needs none.
    func begin(_ run: ModelRun) {
        let cost = run.cost
        run.phase = .running
        if node.refusesSteps { return end(run, .refused(VertexFailure("no runtime", cause: .node(.runtime)))) }
        guard node.store.reclaimSpace(for: cost.bytes) else { return end(run, .refused(SimulatedStore.diskFull)) }
        run.subscribers.started()
        cluster.checker.runStarted(run)
        if cost.takesSlot {
            node.cpu.add(run) { self.complete(run) }
        } else {
            node.after(.seconds(cost.seconds)) { self.complete(run) }
        }
    }

    /// Stores the result of a run whose work is done.
    func complete(_ run: ModelRun) {
        guard run.phase == .running else { return }
        guard node.store.reclaimSpace(for: run.cost.bytes) else { return end(run, .refused(SimulatedStore.diskFull)) }
        let result = VertexResult(outputs: [node.store.addOutput(of: run)], holders: [node.id])
        let record = FoundRecord(canonicalKey: run.key, result: result)
        node.store.add(record, as: [run.key] + run.first.assignment.aliases)
        end(run, .executed(record))
    }

    /// Ends a run; the outcome is nil if it was cancelled.
    func end(_ run: ModelRun, _ outcome: ModelExecution.Outcome?) {
        let phase = run.phase
        guard phase != .ended else { return }
        run.phase = .ended
        if let place = runs.firstIndex(where: { $0 === run }) { runs.remove(at: place) }
        if run.claims != nil { claimed[run.key] = nil }
        if let outcome { answer(run.first, outcome) }
        for joiner in run.joiners {
            if let record = outcome?.record { answer(joiner, .merged(record)) }
            leave(joiner, isLost: false)
            joiner.state = ExecutionState()
            advance(joiner, .started)
        }
        for claim in run.claims ?? [] { claim.end(with: outcome?.record.map { .record($0) }) }
        run.joiners = []
        guard run.cost.takesSlot else { return }
        if phase == .fetching { arrived(run) } else { node.model.slots.remove(run) }
    }
}
