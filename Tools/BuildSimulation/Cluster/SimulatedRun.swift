internal import CacheMap
internal import ClusterModel
internal import Solver

/// One execution of a vertex on a node, as `BuildChecker` observes it.
final class SimulatedRun {
    enum Phase: Equatable {
        case fetching
        case queued(since: MonotonicInstant)
        case running
        case ended
    }

    unowned let node: SimulatedNode
    let key: CacheKey
    let inputs: [Assignment.Input]
    let cost: BuildWorkload.Cost
    let build: BuildID
    let coordinator: PeerID
    let since: MonotonicInstant
    var estimate: StepEstimate?
    var ignoresCache = false
    /// The nodes to which it must not be rebalanced; nil if it is rightly pinned to its queue.
    var excludedNodes: [PeerID]?
    /// The arbiters at which its key was claimed.
    var arbiters: [PeerID] = []
    /// The steps that got a slot while it was queued: of builds estimated to be small, and of others.
    var overtakers = (small: 0, others: 0)
    var hasResult = false
    /// The memory that it had when its node killed it for lack of more.
    var killedAtBytes: Int64?
    var phase = Phase.fetching {
        didSet {
            if case .queued(let since) = oldValue {
                node.cluster.outcome.waitSeconds += (node.cluster.now - since).inSeconds
            }
        }
    }

    init(
        on node: SimulatedNode, key: CacheKey, inputs: [Assignment.Input], cost: BuildWorkload.Cost, build: BuildID,
        coordinator: PeerID
    ) {
        self.node = node
        self.key = key
        self.inputs = inputs
        self.cost = cost
        self.build = build
        self.coordinator = coordinator
        since = node.cluster.now
    }

    /// The scope that the script gave its build, whatever the nodes have made of it.
    var scope: CacheScope { node.cluster.workload[build].scope }
    var scopedKey: CacheKey { key.scoped(scope) }
    /// The time at which its coordinator began the build.
    var buildStart: MonotonicInstant { node.cluster[coordinator].buildStarts[build] ?? .zero }

    var queuedSince: MonotonicInstant? { if case .queued(let since) = phase { since } else { nil } }
}

/// A node's CPUs, one per regular slot, and its memory.
///
/// All steps slow down equally while they want more CPUs than there are. A step takes all its memory when it starts, and
/// the largest ones are killed if that is too much.
final class SimulatedCPU {
    private unowned let node: SimulatedNode
    /// The running steps, with the work that each had left at `countedAt`.
    private var working: [(run: SimulatedRun, seconds: Double, done: () -> Void)] = []
    private var countedAt = MonotonicInstant.zero
    /// Incremented on each change, which invalidates the completion that was scheduled before.
    private var version = 0

    init(_ node: SimulatedNode) { self.node = node }

    /// Starts a run's work.
    ///
    /// The caller must `remove` the run, also after `done`.
    func add(_ run: SimulatedRun, done: @escaping () -> Void) {
        run.killedAtBytes = nil
        change { $0.append((run, run.cost.seconds, done)) }
        guard let capacity = node.cluster.settings.mixed?.nodes[node.number].memoryBytes else { return }
        while heldBytes > capacity, let victim = working.max(by: { $0.run.cost.memoryBytes < $1.run.cost.memoryBytes })
        {
            remove(victim.run)
            victim.run.killedAtBytes = max(1, capacity - heldBytes)
            if node.cluster.isMeasuring { node.cluster.outcome.oomKills += 1 }
            victim.done()
        }
    }

    var heldBytes: Int64 { working.reduce(0) { $0 + $1.run.cost.memoryBytes } }

    func remove(_ run: SimulatedRun) { change { $0.removeAll { $0.run === run } } }

    private var speed: Double {
        let settings = node.cluster.settings
        let wanted = working.reduce(0) { $0 + $1.run.cost.cpus }
        return settings.speed(of: node.number) * min(1, Double(settings.slots(of: node.number)) / max(1, wanted))
    }

    private func change(_ body: (inout [(run: SimulatedRun, seconds: Double, done: () -> Void)]) -> Void) {
        let progress = (node.cluster.now - countedAt).inSeconds * speed
        for index in working.indices { working[index].seconds -= progress }
        countedAt = node.cluster.now
        body(&working)
        version += 1
        guard let (_, seconds, done) = working.min(by: { $0.seconds < $1.seconds }) else { return }
        node.after(.seconds(max(0, seconds) / speed)) { [self, scheduled = version] in
            if version == scheduled { done() }
        }
    }
}
