internal import CacheMap
internal import ClusterModel
internal import OCI
internal import Scheduler
internal import Solver

/// The invariants of simulated builds; it sees all nodes as they are, and each violation begins with its invariant's name.
///
/// - `ends`: each build ends, with its result unless several faults came together, and leaves nothing behind.
/// - `once`: a key runs again only if its run was stopped or its result collected, or if a fault has hit a node that ran
///   or arbitrated it.
/// - `mixed`: of all results that went into an image, directly or not, no two have the same key.
/// - `drained`: a node whose drain ends in time has no result that no other node has.
/// - `collected`: no layer goes that a step on that node reads, that a peer pulls, or that a home there waits with.
/// - `idle`: no slot is free for a second beside a step that has waited as long as its inputs would take to that node.
///   A slot whose step fetches its inputs is not free. In a large cluster all inputs count, also those that the node has.
/// - `starved`: while the step of a small build waits on a node, one step of another kind begins there at most, and one more
///   for each `SlotQueue.smallStreakMax` steps of builds that their homes take for small.
final class BuildAudit {
    /// Between two looks at all slots.
    static let period = Duration.milliseconds(250)
    private static let idleSecondsMax = 1.0
    /// Beyond so many nodes a queue takes any free one, and does not seek the one that has most of the inputs.
    private static let searchedNodesMax = 10
    /// Enough to tell what is wrong.
    private static let violationsMax = 10

    private unowned let world: BuildWorld
    private var runs: [CacheKey: [SimulatedRun]] = [:]
    private var freeSince: [MonotonicInstant?]
    /// Until then a queue may give free slots to steps whose home has died, as it has not noticed that.
    private var misledUntil: [PeerID: MonotonicInstant] = [:]

    init(_ world: BuildWorld) {
        self.world = world
        freeSince = Array(repeating: nil, count: world.settings.nodes)
    }

    private func violate(_ text: @autoclosure () -> String) {
        guard world.outcome.violations.count < Self.violationsMax else { return }
        world.outcome.violations.append("\(text()), after \((world.now - .zero).nanoseconds / 1_000_000) ms")
    }

    func note(startOf run: SimulatedRun) {
        world.outcome.executions += 1
        if runs[run.key] != nil { world.outcome.repeats += 1 }
        // A result that has grown from a lost one is made anew although it is there.
        for earlier in run.first.assignment.ignoresCache && world.hasOtherFaults(than: .slow) ? [] : runs[run.key] ?? []
        {
            let isThere = earlier.phase != .over || earlier.made != nil && earlier.node.store.record(of: run.key) != nil
            let involved = [earlier.node, run.node] + (earlier.arbiters + run.arbiters).map { world[$0] }
            guard isThere, involved.allSatisfy({ $0.disturbedUntil < min(earlier.since, run.since) }) else { continue }
            violate("once: \(run.key) runs on node \(run.node.number) after node \(earlier.node.number)")
        }
        runs[run.key, default: []].append(run)
    }

    /// Only a drain that has had its time, and other nodes to take its results, has to lose none.
    func note(drainOf node: SimulatedNode, isLate: Bool) {
        world.outcome.drains += 1
        let others = world.nodes.filter { $0 !== node && $0.isUp }
        guard !isLate, !others.isEmpty, !world.hasOtherFaults(than: .drain) else { return }
        for key in node.store.results.map(\.canonicalKey)
        where !others.contains(where: { $0.store.record(of: key) != nil }) {
            violate("drained: node \(node.number) leaves with the only result of \(key)")
        }
    }

    func note(end result: Result<Assignment.Input, VertexFailure>, of build: BuildID) {
        switch result {
        case .success(let tree):
            world.outcome.images += 1
            var (seen, rest) = (Set<Int>(), tree.chain.layers.suffix(1).map(\.number))
            while let next = rest.popLast() { if seen.insert(next).inserted { rest += world.layers[next].inputs } }
            if Set(seen.map { world.layers[$0].key }).count < seen.count {
                violate("mixed: build \(build) is made of two results of one key")
            }
        case .failure(let failure):
            world.outcome.failures.append(failure.message)
            if !world.excusesFailures { violate("ends: build \(build) fails: \(failure)") }
        }
    }

    func note(removalOf layers: Set<Int>, at node: SimulatedNode) {
        world.outcome.layersCollected += layers.count
        let read = node.executor.runs.flatMap { $0.first.assignment.inputs.flatMap(\.chain.layers) }
        let awaited = node.coordinator.solver.neededResults.filter { $0.holders.contains(node.id) }.flatMap(\.layers)
        for layer in read + awaited where layers.contains(layer.number) {
            violate("collected: node \(node.number) removes layer \(layer.number), which it needs")
        }
    }

    func note(_ layer: LayerDescriptor, wasServedBy node: SimulatedNode) {
        if !node.store.holds(layer) {
            violate("collected: node \(node.number) removed layer \(layer.number) during a pull")
        }
    }

    /// A run gets a slot while these wait.
    func note(_ run: SimulatedRun, passes waiting: [SimulatedRun]) {
        guard world.settings.placement == .scored else { return }
        for small in waiting where small.isOfSmallBuild {
            if run.first.estimate?.isSmall == true { small.passers.small += 1 } else { small.passers.others += 1 }
            guard small.passers.others > 1 + small.passers.small / SlotQueue.smallStreakMax else { continue }
            violate("starved: large builds keep passing build \(small.first.build) on node \(run.node.number)")
        }
    }

    func note(deathOf coordinator: SimulatedNode) {
        for node in world.nodes where node.slots.waiting.contains(where: { $0.first.coordinator == coordinator.id }) {
            misledUntil[node.id] = world.now + BuildNetwork.noticeTimeMax
        }
    }

    func lookForIdleSlots() {
        guard world.settings.placement == .scored else { return }
        var idle: [SimulatedNode] = []
        for node in world.nodes {
            let load = node.load
            let isFree =
                node.isUp && node.drain == nil
                && load.running + load.queued + node.arrivingCount < world.settings.slots
            // A step that has come between two looks has used the slot, also one that still asks for its claim.
            let since =
                isFree ? max(freeSince[node.number] ?? world.now, node.store.grewAt, node.executor.begunAt) : nil
            freeSince[node.number] = since
            if let since, isLong(max(since, node.disturbedUntil)) { idle.append(node) }
        }
        guard !idle.isEmpty else { return }
        for node in world.nodes where node.isUp && isLong(max(node.disturbedUntil, misledUntil[node.id] ?? .zero)) {
            for run in node.slots.waiting { check(run, beside: idle) }
        }
    }

    private func isLong(_ since: MonotonicInstant) -> Bool {
        since < world.now && (world.now - since).inSeconds > Self.idleSecondsMax
    }

    private func check(_ run: SimulatedRun, beside idle: [SimulatedNode]) {
        let assignment = run.first.assignment
        guard case .queued(let since) = run.phase, isLong(since), assignment.excluded.count < RequeueState.failuresMax
        else { return }
        let layers = RebalancePolicy.Step(number: 0, since: since, inputs: assignment.inputs).layers
        let whole = layers.totalBytes
        let excludedNodes = run.first.excludedNodes ?? assignment.excluded
        for node in idle where !excludedNodes.contains(node.id) {
            let bytes = world.nodes.count > Self.searchedNodesMax ? whole : node.store.missingBytes(of: layers)
            let pull = Duration.seconds(Double(bytes) / BuildWorkload.rate)
            guard isLong(since + pull) else { continue }
            return violate(
                "idle: node \(node.number) is free while build \(run.first.build) waits on node \(run.node.number)")
        }
    }

    /// Nothing is left to happen, or the time is over.
    func conclude() {
        guard world.open == 0 else { return violate("ends: \(world.open) builds have no end") }
        for node in world.nodes where node.isUp {
            guard !node.coordinator.isEmpty || !node.executor.runs.isEmpty || node.claims.arbiter.heldCount > 0 else {
                continue
            }
            violate("ends: node \(node.number) keeps vertices, runs or claims after the last build")
        }
    }
}
