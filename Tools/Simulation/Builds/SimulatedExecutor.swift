internal import CacheMap
internal import ClusterModel
internal import OCI
internal import Scheduler
internal import Solver

/// What a node does with a vertex: own record, claim, inputs, slot, run, record.
///
/// It stands in for `Executor`, `SharedRun` and `ClaimRenewal`.
final class SimulatedExecutor {
    /// As `OrphanedRuns` has it.
    private static let graceTime = Duration.seconds(120)

    private unowned let node: SimulatedNode
    private(set) var runs: [SimulatedRun] = []
    /// The runs that others can join.
    private var claimed: [CacheKey: SimulatedRun] = [:]
    /// The outlook of each step that fetches its inputs.
    private(set) var arriving: [DurationEstimate?] = [] { didSet { node.arrivingCount = arriving.count } }
    /// When the last step came, or got its claim.
    private(set) var begunAt = MonotonicInstant.zero
    /// Executions whose homes have no answer yet.
    private var open: [SimulatedExecution] = []
    private var count = 0
    private var world: BuildWorld { node.world }

    init(_ node: SimulatedNode) { self.node = node }

    /// Steps that a drain waits for.
    var stepCount: Int { max(open.count, runs.count) }

    func execute(_ execution: SimulatedExecution, answer: @escaping (SimulatedExecution.Outcome) -> Void) {
        execution.answer = answer
        open.append(execution)
        if execution.cost.takesSlot { begunAt = world.now }
        if execution.assignment.ignoresCache { start(execution, under: nil) } else { advance(execution, .started) }
    }

    /// Its home wants it no more, or is lost.
    func withdraw(_ execution: SimulatedExecution, isLost: Bool) {
        execution.answer = nil
        if let place = open.firstIndex(where: { $0 === execution }) { open.remove(at: place) }
        execution.claim?.end()
        execution.claim = nil
        leave(execution, isLost: isLost)
    }

    /// The node is gone: runs elsewhere lose those who waited here.
    func vanish() {
        for execution in open { withdraw(execution, isLost: true) }
        for claim in runs.flatMap({ $0.claims ?? [] }) { claim.end() }
    }

    private func answer(_ execution: SimulatedExecution, _ outcome: SimulatedExecution.Outcome) {
        if let record = outcome.record { node.store.lease(record.result) }
        execution.answer?(outcome)
        withdraw(execution, isLost: false)
    }

    private func advance(_ execution: SimulatedExecution, _ event: ExecutionState.Event) {
        guard execution.answer != nil else { return }
        let key = execution.assignment.key
        switch execution.state.handle(event) {
        case .lookUp: advance(execution, .lookedUp(node.store.record(of: key)))
        case .claim(let rejected):
            let claim = SimulatedClaim(key, rejecting: rejected, from: node)
            execution.claim = claim
            claim.reply = { self.heard($0, by: claim, of: execution) }
        case .confirm(let holder): node.store.confirm(key, at: holder) { self.advance(execution, .confirmed($0)) }
        case .take(let record): answer(execution, .merged(record))
        case .fail(let failure): preconditionFailure("no simulated step fails by itself: \(failure)")
        case .runUnclaimed: start(execution, under: nil)
        }
    }

    private func heard(_ reply: SimulatedClaim.Reply, by claim: SimulatedClaim, of execution: SimulatedExecution) {
        let before = execution.seat
        // It takes its new seat first: a run without an audience is stopped.
        defer { if let before { before.run.node.executor.leave(before, isLost: false) } }
        execution.seat = nil
        switch reply {
        case .granted:
            execution.claim = nil
            start(execution, under: claim)
        case .held(let holder):
            if node.reaches(world[holder]), let run = world[holder].executor.run(of: claim.key) {
                seat(execution, at: run)
            }
        case .outcome(let outcome):
            claim.end()
            advance(execution, .outcome(outcome))
        case .forgotten: preconditionFailure("a claim that waits for \(claim.key) was granted before")
        }
    }

    // MARK: Audience

    private func run(of key: CacheKey) -> SimulatedRun? { claimed[key] }

    private func seat(_ execution: SimulatedExecution, at run: SimulatedRun) {
        execution.seat = run.subscribers.join().map { (run, $0) }
    }

    private func leave(_ execution: SimulatedExecution, isLost: Bool) {
        guard let seat = execution.seat else { return }
        execution.seat = nil
        seat.run.node.executor.leave(seat, isLost: isLost)
    }

    private func leave(_ seat: (run: SimulatedRun, number: Int), isLost: Bool) {
        follow(seat.run.subscribers.leave(seat.number, isLost: isLost && seat.run.claims != nil), of: seat.run)
    }

    private func follow(_ effect: StepSubscribers.Effect, of run: SimulatedRun) {
        switch effect {
        case .keepRunning: break
        case .startGracePeriod(let gracePeriod): node.after(Self.graceTime) { self.follow(run.subscribers.gracePeriodExpired(gracePeriod), of: run) }
        case .stop: if node.isUp { end(run, nil) }
        }
    }

    // MARK: Claims of runs

    /// Tells the present arbiter of each run that this node has the key.
    func tellArbiters() {
        for run in runs {
            var search = ClaimSearch(key: run.key, claimant: node.id)
            if run.arbiter == nil, case .ask(let first) = search.handle(.started(members: node.peers)) {
                run.arbiter = first
            }
            guard let claims = run.claims, let arbiter = run.arbiter,
                !claims.contains(where: { $0.asked.contains(arbiter) })
            else { continue }
            keep(SimulatedClaim(run.key, from: node), for: run)
        }
    }

    private func keep(_ claim: SimulatedClaim, for run: SimulatedRun) {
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
                tellArbiters()
            }
        }
    }

    // MARK: Runs

    private func start(_ execution: SimulatedExecution, under claim: SimulatedClaim?) {
        if let claim, let run = run(of: claim.key) {
            keep(claim, for: run)
            run.joiners.append(execution)
            return seat(execution, at: run)
        }
        count += 1
        let run = SimulatedRun(number: count, on: node, for: execution)
        runs.append(run)
        if execution.cost.takesSlot { begunAt = world.now }
        seat(execution, at: run)
        if execution.cost.takesSlot { arriving.append(execution.estimate) }
        if let claim {
            keep(claim, for: run)
            if let record = node.store.record(of: run.key) { return end(run, .merged(record)) }
        }
        node.store.fetch(execution.assignment.inputs, while: { run.phase == .fetching }) { [self] failure in
            if let failure { return end(run, failure) }
            guard execution.cost.takesSlot else { return begin(run) }
            arrived(run)
            node.slots.add(run)
        }
    }

    private func arrived(_ run: SimulatedRun) {
        if let index = arriving.firstIndex(of: run.first.estimate) { arriving.remove(at: index) }
    }

    /// The run has its slot, or needs none.
    func begin(_ run: SimulatedRun) {
        let cost = run.first.cost
        if case .queued(let since) = run.phase { world.outcome.waitSeconds += (world.now - since).inSeconds }
        run.phase = .running
        if node.refusesSteps { return end(run, .refused(VertexFailure("no runtime", cause: .node(.runtime)))) }
        guard node.store.makeRoom(for: cost.bytes) else { return end(run, SimulatedStore.diskFull) }
        run.subscribers.started()
        world.audit.note(startOf: run)
        if cost.takesSlot {
            node.slots.work(on: run)
        } else {
            node.after(.seconds(cost.seconds)) { self.complete(run) }
        }
    }

    /// The run has had its time.
    func complete(_ run: SimulatedRun) {
        guard run.phase == .running else { return }
        guard node.store.makeRoom(for: run.first.cost.bytes) else { return end(run, SimulatedStore.diskFull) }
        end(run, .executed(node.store.addResult(of: run)))
    }

    /// Ends a run; without an outcome when nobody wants it.
    func end(_ run: SimulatedRun, _ outcome: SimulatedExecution.Outcome?) {
        let phase = run.phase
        guard phase != .over else { return }
        run.phase = .over
        if case .queued(let since) = phase { world.outcome.waitSeconds += (world.now - since).inSeconds }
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
        guard run.first.cost.takesSlot else { return }
        if phase == .fetching { arrived(run) } else { node.slots.remove(run) }
    }
}
