internal import CacheMap
internal import ClusterModel
internal import LLB
internal import OCI
internal import Scheduler
internal import Solver

/// A model of `SolverShell`, `SchedulerShell` and `Dispatcher`.
final class ModelCoordinator {
    /// The cancellable work on a vertex.
    private final class Job {
        var isStopped = false
        /// Cancels the vertex at its executor.
        var withdraw: (() -> Void)?
    }

    private unowned let node: SimulatedNode
    private(set) var solver = Solver()
    private var jobs: [VertexID: Job] = [:]
    private var placements: PlacementQueue
    private var placing: [PlacementID: (PeerID?) -> Void] = [:]
    private var owners = EstimateOwners()
    private var placementCount = 0
    private var cluster: BuildCluster { node.cluster }

    init(_ node: SimulatedNode) {
        self.node = node
        placements = PlacementQueue(coordinator: node.id)
    }

    /// Whether no vertex or placement is left.
    var isEmpty: Bool { solver.vertexCount == 0 && placing.isEmpty }

    func start(_ build: BuildWorkload.Build) {
        handle(.requested(build: build.id, session: "", graph: build.graph, edges: [build.target]))
        guard cluster.settings.placement == .scored else { return }
        let (seconds, unknown) = placements.expected(of: build.graph)
        handle(.expected(build: build.id, seconds))
        let queries = owners.queries(for: unknown, coordinator: node.id, peers: node.peers)
        cluster.network.query(queries.map(\.owner), from: node, timeout: .seconds(1)) { owner in
            owner.model.coordinator.placements.known(queries.first { $0.owner == owner.id }?.names ?? [])
        } then: { [self] answers in
            for (name, seconds) in answers.flatMap({ $0.sorted { $0.key < $1.key } }) {
                decide(.ran(name, seconds: seconds))
            }
            handle(.expected(build: build.id, placements.expected(of: build.graph).seconds))
        }
    }

    func handle(_ event: SolverEvent) {
        for effect in solver.handle(event) { carryOut(effect) }
    }

    /// Renews the leases on the results that its builds still need.
    func renewLeases() {
        for result in solver.neededResults {
            for holder in result.holders where node.reaches(cluster[holder]) { cluster[holder].store.lease(result) }
        }
    }

    /// Starts work on a vertex, which reports to the solver unless it was cancelled.
    private func start(_ id: VertexID, _ work: @escaping (Job, _ report: @escaping (SolverEvent) -> Void) -> Void) {
        let job = jobs[id] ?? Job()
        jobs[id] = job
        node.after(.microseconds(100)) {
            if !job.isStopped { work(job) { if !job.isStopped { self.handle($0) } } }
        }
    }

    private func carryOut(_ effect: SolverEffect) {
        switch effect {
        case .identifySource(let id):
            let key = BuildWorkload.key(ofSource: id.digest)
            start(id) { _, report in report(.sourceIdentified(id, key, result: nil)) }
        case .lookUp(let id, let key):
            start(id) { _, report in self.node.store.find(key) { report(.lookedUp(id, key: key, record: $0)) } }
        case .digestContent(let id, let input, let tree, _):
            start(id) { _, report in
                self.node.store.digest(tree) {
                    report($0.map { .contentDigested(id, input: input, $0) } ?? .inputLost(id, input: input))
                }
            }
        case .run(let assignment):
            start(assignment.vertex) { job, report in
                let names = assignment.rest.compactMap { self.solver.vertex($0)?.name }
                var request = PlacementRequest(assignment: assignment, segment: names)
                request.step = self.solver.builds(of: assignment.vertex).first.map { SlotRequest(build: $0) }
                request.step?.estimate = self.solver.estimate(of: assignment.vertex)
                self.dispatch(RequeueState(request), job, report)
            }
        case .cancel(let id):
            let job = jobs.removeValue(forKey: id)
            job?.isStopped = true
            job?.withdraw?()
        case .completed(let id, _, _): jobs[id] = nil
        case .alias(let alias, let found):
            if let record = node.store.record(of: found.canonicalKey) { node.store.add(record, as: [alias]) }
        case .fulfilled(let build, _, let tree): end(build, .success(tree))
        case .buildFailed(let build, _, let failure): end(build, .failure(failure))
        // The simulation has no remote caches and no progress output.
        case .load, .compared, .startTimeout, .fellBack, .joined, .follows, .vertexFailed: break
        }
    }

    private func end(_ name: BuildID, _ result: Result<Assignment.Input, VertexFailure>) {
        guard node.finish(name, with: result) else { return }
        node.after(.milliseconds(100)) { self.handle(.released(build: name)) }
    }

    // MARK: Placement

    private func dispatch(_ moves: RequeueState, _ job: Job, _ report: @escaping (SolverEvent) -> Void) {
        let id = moves.request.assignment.vertex
        place(moves.request) { [self] peer in
            guard let peer else { return report(.unplaceable(id)) }
            guard !job.isStopped, let cost = cluster.workload.costs[id.digest] else { return ended(on: peer) }
            report(.placed(id, on: peer))
            var moves = moves
            let excludedNodes = moves.placed(on: peer)
            let execution = ModelExecution(
                moves.request.assignment, cost: cost, build: solver.builds(of: id).first ?? "", coordinator: node.id,
                excludedNodes: cluster.settings.placement == .random ? nil : excludedNodes)
            execution.estimate = moves.request.step?.estimate
            send(execution, to: cluster[peer], for: job) { [self] outcome in
                switch outcome {
                case .requeued(let free) where moves.requeued(for: free): dispatch(moves, job, report)
                case .requeued, nil: report(.lost(id, on: peer))
                case .inputLost(let input): report(.inputLost(id, input: input))
                case .refused(let failure): report(.refused(id, Refusal(node: peer, name: "\(peer)", failure: failure)))
                case .merged(let record): report(.finished(id, record.result, .merged(with: record.result.holders[0])))
                case .executed(let record):
                    cluster.recordRunTime(of: moves.request.segment.first ?? "", seconds: cost.seconds, at: node)
                    report(.timed(id, seconds: cost.seconds))
                    report(.finished(id, record.result, .executed(on: peer)))
                }
            }
        }
    }

    /// Sends an execution to a node; `then` receives nil if the stream breaks.
    private func send(
        _ execution: ModelExecution, to executor: SimulatedNode, for job: Job,
        then: @escaping (ModelExecution.Outcome?) -> Void
    ) {
        let stream = cluster.network.open(from: node, to: executor)
        stream.carriesStep = true
        var isAwaited = true
        let finish = { [self] () -> Bool in
            guard isAwaited else { return false }
            (isAwaited, job.withdraw) = (false, nil)
            ended(on: executor.id)
            return true
        }
        stream.openerLost = { if finish() { then(nil) } }
        // A stream that a drain has reset does not mean that the coordinator was lost.
        stream.serverLost = { [node] in
            executor.model.executor.withdraw(execution, isLost: executor.drain == nil || !executor.reaches(node))
        }
        job.withdraw = { [cluster] in
            guard finish() else { return }
            stream.send(to: executor) {
                cluster.network.close(stream)
                executor.model.executor.withdraw(execution, isLost: false)
            }
        }
        stream.send(to: executor) { [self] in
            executor.model.executor.execute(execution) { [self] outcome in
                stream.send(to: node) { [self] in
                    cluster.network.close(stream)
                    if finish() { then(outcome) }
                }
            }
        }
    }

    private func ended(on peer: PeerID) { if cluster.settings.placement == .scored { decide(.ended(on: peer)) } }

    private func place(_ request: PlacementRequest, then: @escaping (PeerID?) -> Void) {
        guard cluster.settings.placement == .scored else {
            var nodes = node.peers + [node.id]
            for failed in request.assignment.excluded { nodes.removeAll { $0 == failed } }
            if let started = request.assignment.node, nodes.contains(started) { return then(started) }
            return then(nodes.isEmpty ? nil : nodes[cluster.random.below(nodes.count)])
        }
        placementCount += 1
        placing[PlacementID(number: placementCount)] = then
        decide(.requested(PlacementID(number: placementCount), request))
    }

    func decide(_ event: PlacementQueue.Event) {
        for effect in placements.handle(event) {
            let id = effect.placement
            switch effect.action {
            case .listNodes:
                node.after(.zero) { [self] in decide(.nodesListed(id, coordinator: node.info, peers: node.known)) }
            case .ask(let query):
                node.model.offers(query, isWaiting: false, timeout: .seconds(1)) { self.decide(.offered(id, $0)) }
            case .finish(let decision): placing.removeValue(forKey: id)?(decision?.node)
            }
        }
    }
}
