internal import CacheMap
internal import ClusterModel
internal import LLB
internal import OCI
internal import Scheduler
internal import Solver

/// What a home node does for its builds: it stands in for `SolverShell`, `RecordIndex`, `SchedulerShell`, `StepTimes` and `Dispatcher`.
final class SimulatedCoordinator {
    /// The work on a vertex, until it is stopped.
    private final class Job {
        var isStopped = false
        /// Takes the vertex from the node that has it.
        var withdraw: (() -> Void)?
    }

    /// News of a record reaches the digests of peers after this time.
    private static let spreadTime = Duration.seconds(1)
    /// Of a hundred look-ups, so many have a false hit in some digest.
    private static let falseHitPercent = 10

    private unowned let node: SimulatedNode
    private(set) var solver = Solver()
    /// Those that have not ended.
    var builds: [BuildWorkload.Build] = []
    private var jobs: [VertexID: Job] = [:]
    private var placements: PlacementQueue
    private var placing: [PlacementID: (PeerID?) -> Void] = [:]
    private var owners = EstimateOwners()
    private var placementCount = 0
    private var world: BuildWorld { node.world }

    init(_ node: SimulatedNode) {
        self.node = node
        placements = PlacementQueue(coordinator: node.id)
    }

    /// Whether nothing is left of its builds.
    var isEmpty: Bool { solver.vertexCount == 0 && placing.isEmpty }

    func begin(_ build: BuildWorkload.Build) {
        builds.append(build)
        tell(.requested(build: "\(build.number)", session: "", graph: build.graph, edges: [build.target]))
        guard world.settings.placement == .scored else { return }
        let (seconds, unknown) = placements.expected(of: build.graph)
        tell(.expected(build: "\(build.number)", seconds))
        let queries = owners.queries(for: unknown, coordinator: node.id, peers: node.peers)
        world.network.ask(queries.map(\.owner), for: node, within: .seconds(1)) { owner in
            owner.coordinator.placements.known(queries.first { $0.owner == owner.id }?.names ?? [])
        } then: { [self] answers in
            for (name, seconds) in answers.flatMap({ $0.sorted { $0.key < $1.key } }) {
                decide(.ran(name, seconds: seconds))
            }
            tell(.expected(build: "\(build.number)", placements.expected(of: build.graph).seconds))
        }
    }

    /// A step of one of its builds has run for so many seconds.
    func learn(_ name: String, seconds: Double) {
        guard world.settings.placement == .scored else { return }
        decide(.ran(name, seconds: seconds))
        let owner = EstimateOwners.owner(of: RunTimeEstimates.normalize(name), among: node.peers + [node.id]).map {
            world[$0]
        }
        if let owner, owner !== node, node.reaches(owner) { owner.coordinator.decide(.ran(name, seconds: seconds)) }
    }

    func tell(_ event: SolverEvent) {
        for effect in solver.handle(event) { carryOut(effect) }
    }

    /// Renews the leases of what its builds still come for.
    func keepResults() {
        for result in solver.neededResults {
            for holder in result.holders where node.reaches(world[holder]) { world[holder].store.lease(result) }
        }
    }

    /// Begins work on a vertex; it reports to the solver unless it was stopped.
    private func start(_ id: VertexID, _ work: @escaping (Job, _ report: @escaping (SolverEvent) -> Void) -> Void) {
        let job = jobs[id] ?? Job()
        jobs[id] = job
        node.after(.microseconds(100)) {
            if !job.isStopped { work(job) { if !job.isStopped { self.tell($0) } } }
        }
    }

    private func carryOut(_ effect: SolverEffect) {
        switch effect {
        case .identifySource(let id):
            let key = CacheKeyDerivation.sourceKey(kind: "image", identity: [id.digest.hex])
            start(id) { _, report in report(.sourceIdentified(id, key, result: nil)) }
        case .lookUp(let id, let key):
            start(id) { _, report in self.find(key) { report(.lookedUp(id, key: key, record: $0)) } }
        case .digestContent(let id, let input, let tree, _):
            start(id) { _, report in
                self.digest(tree) {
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
        // No cache outside the cluster offers anything here, and nobody watches.
        case .load, .compared, .startTimeout, .fellBack, .joined, .follows, .vertexFailed: break
        }
    }

    private func end(_ name: BuildID, _ result: Result<Assignment.Input, VertexFailure>) {
        guard let index = builds.firstIndex(where: { $0.number == Int(name.rawValue) }) else { return }
        world.audit.note(end: result, of: name)
        world.ended(builds.remove(at: index))
        node.after(.milliseconds(100)) { self.tell(.released(build: name)) }
    }

    // MARK: Records and content

    /// Equal keys have equal content, though each run makes a layer of its own.
    private func digest(_ tree: Assignment.Input, then: @escaping (Digest?) -> Void) {
        let holders = tree.holders.filter { $0 == node.id || node.peers.contains($0) }
        world.network.ask(holders, for: node, within: .seconds(5)) {
            tree.chain.layers.allSatisfy($0.store.holds)
        } then: { [world] answers in
            let content = Digest.of(tree.chain.layers.flatMap { world.layers[$0.number].key.digest.bytes })
            then(answers.contains(true) ? content : nil)
        }
    }

    private func find(_ key: CacheKey, then: @escaping (FoundRecord?) -> Void) {
        if let record = node.store.record(of: key) { return then(record) }
        var hints = (world.announced[key] ?? []).filter {
            world.now - $0.since >= Self.spreadTime && node.peers.contains($0.node)
                && world[$0.node].store.record(of: key) != nil
        }.map(\.node)
        if !node.peers.isEmpty, world.random.below(100) < Self.falseHitPercent {
            let peer = node.peers[world.random.below(node.peers.count)]
            if !hints.contains(peer) { hints.append(peer) }
        }
        follow(RecordSearch(), .hinted(hints), for: key, then: then)
    }

    private func follow(
        _ search: RecordSearch, _ event: RecordSearch.Event, for key: CacheKey, then: @escaping (FoundRecord?) -> Void
    ) {
        var search = search
        switch search.handle(event) {
        case .ask(let peers):
            world.network.ask(peers, for: node, within: HaveExchange.responseTimeout) {
                peer -> (PeerID, RecordSearch.Answer)? in
                let load = peer.load
                return (peer.id, peer.store.promise(key) == nil ? .denied : .held(load: load.running + load.queued))
            } then: { came in
                let answers = Dictionary(came + peers.map { ($0, .timedOut) }) { first, _ in first }
                self.follow(search, .answered(answers), for: key, then: then)
            }
        case .confirm(let peer):
            node.store.confirm(key, at: peer) { self.follow(search, .confirmed($0), for: key, then: then) }
        case .found(let record): then(record)
        case .missed: then(nil)
        }
    }

    // MARK: Placement

    private func dispatch(_ moves: RequeueState, _ job: Job, _ report: @escaping (SolverEvent) -> Void) {
        let id = moves.request.assignment.vertex
        place(moves.request) { [self] peer in
            guard let peer else { return report(.unplaceable(id)) }
            guard !job.isStopped, let cost = world.workload.costs[id.digest] else { return ended(on: peer) }
            report(.placed(id, on: peer))
            var moves = moves
            let excludedNodes = moves.placed(on: peer)
            let execution = SimulatedExecution(
                moves.request.assignment, cost: cost, build: solver.builds(of: id).first ?? "", coordinator: node.id,
                excludedNodes: world.settings.placement == .random ? nil : excludedNodes)
            execution.estimate = moves.request.step?.estimate
            send(execution, to: world[peer], for: job) { [self] outcome in
                switch outcome {
                case .requeued(let free) where moves.requeued(for: free): dispatch(moves, job, report)
                case .requeued, nil: report(.lost(id, on: peer))
                case .inputLost(let input): report(.inputLost(id, input: input))
                case .refused(let failure): report(.refused(id, Refusal(node: peer, name: "\(peer)", failure: failure)))
                case .merged(let record): report(.finished(id, record.result, .merged(with: record.result.holders[0])))
                case .executed(let record):
                    learn(moves.request.segment.first ?? "", seconds: cost.seconds)
                    report(.timed(id, seconds: cost.seconds))
                    report(.finished(id, record.result, .executed(on: peer)))
                }
            }
        }
    }

    /// Has a node carry out the execution; `then` gets nil when the stream breaks.
    private func send(
        _ execution: SimulatedExecution, to executor: SimulatedNode, for job: Job,
        then: @escaping (SimulatedExecution.Outcome?) -> Void
    ) {
        let stream = world.network.open(from: node, to: executor)
        stream.carriesStep = true
        var isAwaited = true
        let finish = { [self] () -> Bool in
            guard isAwaited else { return false }
            (isAwaited, job.withdraw) = (false, nil)
            ended(on: executor.id)
            return true
        }
        stream.openerLost = { if finish() { then(nil) } }
        // A stream that a drain has reset is no lost home.
        stream.serverLost = { [node] in
            executor.executor.withdraw(execution, isLost: executor.drain == nil || !executor.reaches(node))
        }
        job.withdraw = { [world] in
            guard finish() else { return }
            stream.send(to: executor) {
                world.network.close(stream)
                executor.executor.withdraw(execution, isLost: false)
            }
        }
        stream.send(to: executor) { [self] in
            executor.executor.execute(execution) { [self] outcome in
                stream.send(to: node) { [self] in
                    world.network.close(stream)
                    if finish() { then(outcome) }
                }
            }
        }
    }

    private func ended(on peer: PeerID) { if world.settings.placement == .scored { decide(.ended(on: peer)) } }

    private func place(_ request: PlacementRequest, then: @escaping (PeerID?) -> Void) {
        guard world.settings.placement == .scored else {
            var nodes = node.peers + [node.id]
            for failed in request.assignment.excluded { nodes.removeAll { $0 == failed } }
            if let started = request.assignment.node, nodes.contains(started) { return then(started) }
            return then(nodes.isEmpty ? nil : nodes[world.random.below(nodes.count)])
        }
        placementCount += 1
        placing[PlacementID(number: placementCount)] = then
        decide(.requested(PlacementID(number: placementCount), request))
    }

    private func decide(_ event: PlacementQueue.Event) {
        for effect in placements.handle(event) {
            let id = effect.placement
            switch effect.action {
            case .listNodes: node.after(.zero) { [self] in decide(.nodesListed(id, coordinator: node.described, peers: node.known)) }
            case .ask(let query):
                node.offers(query, isWaiting: false, within: .seconds(1)) { self.decide(.offered(id, $0)) }
            case .finish(let decision): placing.removeValue(forKey: id)?(decision?.node)
            }
        }
    }
}
