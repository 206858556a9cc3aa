internal import CacheMap
internal import ClusterModel
internal import OCI
internal import Scheduler
internal import Solver

/// Checks the invariants of the build simulation against the true state of all nodes.
///
/// Each violation starts with the name of its invariant:
///
/// - `ends`: every build ends and leaves nothing behind. It succeeds unless several faults coincide.
/// - `once`: a key runs again in a scope only if its run was cancelled, its result was evicted or became unusable, or a
///   fault hit a node that ran or arbitrated it.
/// - `mixed`, `scope` and `replaced`: see `ResultChecker`.
/// - `exact`, `contained`, `latest`, `locked` and `twice`: see `MountChecker`.
/// - `drained`: a node whose drain ends before its timeout has no result that no other node has.
/// - `collected`: GC evicts no layer that a local step reads, a peer pulls, or a local build still needs.
/// - `idle`: no slot is free for a second while a step has been queued for as long as its inputs would take to reach that
///   node. A slot whose step is fetching inputs is not free. In a large cluster all inputs count, even those the node has.
///   A step is exempt while a node prefetches its inputs, and so is a node where it would lose time.
/// - `starved`: while a small build's step is queued on a node, at most one step of another build of its team starts
///   there, plus one for every `SlotQueue.smallStreakMax` steps of builds estimated to be small.
final class BuildChecker {
    /// The interval of the check for idle slots.
    static let interval = Duration.milliseconds(250)
    private static let idleSecondsMax = 1.0
    /// In larger clusters a queue takes any free node, rather than the one that has most of the inputs.
    private static let searchedNodesMax = 10
    private static let violationsMax = 10

    let results: ResultChecker
    private unowned let cluster: BuildCluster
    private var runs: [CacheKey: [SimulatedRun]] = [:]
    private var freeSince: [MonotonicInstant?]
    /// The time until which a node may reserve free slots for steps whose coordinator's death it has not detected yet.
    private var staleUntil: [PeerID: MonotonicInstant] = [:]
    /// The running prefetches of each list of inputs, and the time of the last change.
    private var prefetches: [[Digest]: (count: Int, changedAt: MonotonicInstant)] = [:]

    init(_ cluster: BuildCluster) {
        self.cluster = cluster
        results = ResultChecker(cluster)
        freeSince = Array(repeating: nil, count: cluster.settings.nodes)
    }

    func violate(_ text: @autoclosure () -> String) {
        guard cluster.outcome.violations.count < Self.violationsMax else { return }
        // The other invariants assume that steps need nothing but a slot.
        guard cluster.settings.mixed == nil || text().hasPrefix("ends") else { return }
        // Steps stay with their cache mounts, and writers run again for them.
        guard cluster.settings.cacheMounts == nil || !["idle", "starved", "once"].contains(where: text().hasPrefix)
        else {
            return
        }
        cluster.outcome.violations.append("\(text()), after \((cluster.now - .zero).nanoseconds / 1_000_000) ms")
    }

    func runStarted(_ run: SimulatedRun) {
        cluster.outcome.executions += 1
        results.runStarted(run)
        let key = run.scopedKey
        defer { runs[key, default: []].append(run) }
        guard let earlierRuns = runs[key] else { return }
        cluster.outcome.repeats += 1
        guard !results.mayDifferFromEarlierRuns(run) else { return }
        for earlier in earlierRuns {
            // A result that was built on a lost one is rebuilt although it exists.
            let hasOtherBase = run.inputs.first?.chain.layers.last?.id != earlier.inputs.first?.chain.layers.last?.id
            if run.ignoresCache || hasOtherBase, cluster.hasOtherFaults(than: .slow) { continue }
            // On a full disk, the layers of a record may have been missing at the time of the lookup.
            let isKept = earlier.node.store.capacity == nil && earlier.node.store.record(of: key) != nil
            let exists = earlier.phase != .ended || earlier.hasResult && isKept
            let involved = [earlier.node, run.node] + (earlier.arbiters + run.arbiters).map { cluster[$0] }
            guard exists, involved.allSatisfy({ $0.disturbedUntil < min(earlier.since, run.since) }) else { continue }
            violate("once: \(run.key) runs on node \(run.node.number) after node \(earlier.node.number)")
        }
    }

    /// A drain must lose no result if it did not time out and other nodes were there to replicate to.
    func drainEnded(at node: SimulatedNode, timedOut: Bool) {
        cluster.outcome.drains += 1
        let others = cluster.nodes.filter { $0 !== node && $0.isUp }
        guard !timedOut, !others.isEmpty, !cluster.hasOtherFaults(than: .drain) else { return }
        for key in node.store.results.map(\.scopedKey)
        where !others.contains(where: { $0.store.record(of: key) != nil }) {
            violate("drained: node \(node.number) leaves with the only result of \(key)")
        }
    }

    func buildEnded(
        _ build: BuildID, at coordinator: SimulatedNode, with result: Result<Assignment.Input, VertexFailure>
    ) {
        switch result {
        case .success(let tree):
            cluster.outcome.images += 1
            if cluster.isMeasuring {
                cluster.outcome.usefulSeconds += cluster.workload[build].recorded.map(\.seconds).reduce(0, +)
            }
            results.buildSucceeded(build, at: coordinator, with: tree)
        case .failure(let failure):
            cluster.outcome.failures.append(failure.message)
            if !cluster.excusesFailures { violate("ends: build \(build) failed: \(failure)") }
        }
    }

    func evicted(_ layers: Set<Int>, at node: SimulatedNode) {
        cluster.outcome.layersCollected += layers.count
        let read = node.shells.runs.flatMap { $0.inputs.flatMap(\.chain.layers) }.map(\.number)
        for layer in node.shells.neededLayers.union(read).intersection(layers).sorted() {
            violate("collected: node \(node.number) evicted layer \(layer), which it needs")
        }
    }

    func pulled(_ layer: LayerDescriptor, from node: SimulatedNode) {
        if !node.store.holds(layer) {
            violate("collected: node \(node.number) evicted layer \(layer.number) during a pull")
        }
    }

    /// Records that a run gets a slot while the `queued` runs keep waiting.
    func slotGranted(to run: SimulatedRun, before queued: [SimulatedRun]) {
        for small in queued where small.cost.isOfSmallBuild {
            // Teams take turns, whatever the size of their builds.
            guard run.estimate?.isSmall == true || run.scope.components.first == small.scope.components.first else {
                continue
            }
            if run.estimate?.isSmall == true { small.overtakers.small += 1 } else { small.overtakers.others += 1 }
            guard small.overtakers.others > 1 + small.overtakers.small / SlotQueue.smallStreakMax else { continue }
            violate("starved: large builds keep overtaking build \(small.build) on node \(run.node.number)")
        }
    }

    func nodeStopped(_ coordinator: SimulatedNode) {
        for node in cluster.nodes where node.queuedRuns.contains(where: { $0.coordinator == coordinator.id }) {
            staleUntil[node.id] = cluster.now + BuildNetwork.detectionDelayMax
        }
    }

    /// Records the start (1) or the end (-1) of a prefetch for a queued step.
    func prefetchChanged(of inputs: [Assignment.Input], by change: Int) {
        let key = inputs.map(\.chain.id)
        prefetches[key] = ((prefetches[key]?.count ?? 0) + change, cluster.now)
    }

    func checkIdleSlots() {
        var idle: [SimulatedNode] = []
        for node in cluster.nodes {
            let isFree = node.isUp && node.drain == nil && node.shells.stepCount < cluster.settings.slots
            // A step that arrived between two checks has used the slot, even if it is still waiting for its claim.
            let since =
                isFree ? max(freeSince[node.number] ?? cluster.now, node.store.lastLayerAt, node.lastStepAt) : nil
            freeSince[node.number] = since
            if let since, isLongAgo(max(since, node.disturbedUntil)) { idle.append(node) }
        }
        guard !idle.isEmpty else { return }
        for node in cluster.nodes
        where node.isUp && node.shells.load.queued > 0
            && isLongAgo(max(node.disturbedUntil, staleUntil[node.id] ?? .zero))
        {
            for run in node.queuedRuns { check(run, beside: idle) }
        }
    }

    private func isLongAgo(_ time: MonotonicInstant) -> Bool {
        time < cluster.now && (cluster.now - time).inSeconds > Self.idleSecondsMax
    }

    private func check(_ run: SimulatedRun, beside idle: [SimulatedNode]) {
        guard let since = run.queuedSince, isLongAgo(since), let excluded = run.excludedNodes else { return }
        if let prefetch = prefetches[run.inputs.map(\.chain.id)] {
            // The queue's node may need time to detect that the prefetching node has died.
            guard prefetch.count == 0, isLongAgo(prefetch.changedAt + BuildNetwork.detectionDelayMax) else { return }
        }
        let layers = RebalancePolicy.Step(number: 0, since: since, inputs: run.inputs).layers
        let total = layers.totalBytes
        for node in idle where !excluded.contains(node.id) && !loses(run, on: node) {
            let bytes = cluster.nodes.count > Self.searchedNodesMax ? total : node.store.missingBytes(of: layers)
            guard isLongAgo(since + .seconds(Double(bytes) / BuildWorkload.rate)) else { continue }
            return violate(
                "idle: node \(node.number) is free while build \(run.build) waits on node \(run.node.number)")
        }
    }

    private func loses(_ run: SimulatedRun, on node: SimulatedNode) -> Bool {
        let settings = cluster.settings
        var target = Candidate(peer: node.id, slots: settings.slots, running: 0, queued: 0, bytesToPull: 0)
        target.slowdown = settings.speed(of: run.node.number) / settings.speed(of: node.number)
        target.linkRate = settings.linkRate(between: run.node.number, and: node.number)
        return target.lossSeconds(runSeconds: run.cost.seconds, resultBytes: run.estimate?.resultBytes ?? 0) > 0
    }

    /// Checks the final state, when no event is left or the time limit is reached.
    func finish() {
        guard cluster.unfinishedBuilds == 0 else {
            return violate("ends: \(cluster.unfinishedBuilds) builds never ended")
        }
        for node in cluster.nodes where node.isUp && !node.shells.isEmpty {
            violate("ends: node \(node.number) keeps vertices, runs or claims after the last build")
        }
    }
}
