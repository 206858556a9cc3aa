internal import CacheMap
internal import ClusterModel
internal import OCI
internal import Scheduler
internal import Simulation
internal import Solver

/// A cluster that runs whole builds on a virtual clock and network.
///
/// Each node runs the real shells (`NodeShells`). Membership is not gossiped: a node detects each change
/// after 1 to 3 s.
final class BuildCluster {
    /// A layer that a run produced, identified by its index in `layers`.
    struct Layer {
        var key: CacheKey
        var bytes: Int64
        var parent: Int?
        /// The top layers of the run's inputs.
        var inputs: [Int]
        var scope: CacheScope
        var madeAt: MonotonicInstant
        /// If its build ignored the cache: the start of that build.
        var replacesBefore: MonotonicInstant?
    }

    /// A scheduled event.
    ///
    /// If it belongs to a node, it is dropped when that node is down.
    private struct Event {
        var node: Int?
        var body: () -> Void
    }

    private static let partitionDuration = Duration.seconds(20)
    private static let shutdownTimeout = Duration.seconds(10)
    private static let filledBytes: Int64 = 2_000_000_000

    let settings: BuildRun
    let workload: BuildWorkload
    private(set) var nodes: [SimulatedNode] = []
    private(set) lazy var network = BuildNetwork(self)
    private(set) lazy var checker = BuildChecker(self)
    private(set) lazy var mounts = MountChecker(self)
    /// Runs the tasks of the real shells.
    let tasks: DeterministicExecutor
    private(set) var now = MonotonicInstant.zero
    var random: SplitMix64
    var outcome = BuildOutcome()
    var layers: [Layer] = []
    /// The nodes that have recorded each key, and when.
    var announced: [CacheKey: [(node: PeerID, since: MonotonicInstant)]] = [:]
    private(set) var unfinishedBuilds: Int
    private(set) var hasSlowLinks = false
    /// The last reading of any node's wall clock.
    var unixNanoseconds: Int64 = 0
    /// The time at which each unfinished build arrived first.
    private var arrivals: [BuildID: MonotonicInstant] = [:]
    private var images: [CacheKey: LayerDescriptor] = [:]
    private var heap = EventHeap<Event>()
    private let faults: [(fault: BuildScript.Fault, node: Int, second: Int)]

    init(_ settings: BuildRun, _ workload: BuildWorkload, _ script: BuildScript, tasks: DeterministicExecutor) {
        self.tasks = tasks
        self.settings = settings
        self.workload = workload
        random = SplitMix64(seed: settings.seed)
        unfinishedBuilds = workload.builds.count
        faults = script.faults(among: settings.nodes)
        nodes = (0..<settings.nodes).map { SimulatedNode(number: $0, in: self) }
        for (fault, node, second) in faults {
            if fault == .join { nodes[node].isUp = false }
            after(.seconds(second)) { self.apply(fault, to: self.nodes[node]) }
        }
        if settings.mixed?.policy == .oneBuildPerNode { for node in nodes { node.partition = node.number } }
        for node in nodes where node.isUp { node.refreshView(of: nodes) }
        if settings.hasHistory { recallEarlierBuilds() }
        for build in workload.builds {
            if let seconds = build.arrivalSeconds { after(.seconds(seconds)) { self.submit(build) } }
        }
    }

    subscript(peer: PeerID) -> SimulatedNode { nodes[Int(peer.rawValue) - 1] }

    /// Whether a build may fail.
    ///
    /// A single fault, or lost nodes alone, never excuse a failure.
    var excusesFailures: Bool { hasFault(of: [.split, .reset, .fill, .refuse]) && faults.count > 1 }

    /// Whether the measured builds of a `MixedWorkload` have arrived.
    var isMeasuring: Bool { settings.mixed.map { now >= .zero + .seconds($0.startSeconds) } ?? false }

    func hasFault(of kinds: [BuildScript.Fault]) -> Bool { faults.contains { kinds.contains($0.fault) } }

    func hasOtherFaults(than kind: BuildScript.Fault) -> Bool { faults.contains { $0.fault != kind } }

    func after(_ delay: Duration, _ event: @escaping () -> Void) {
        after(nanoseconds: delay.nanoseconds, at: nil, event)
    }

    /// Schedules an event, optionally for one node.
    ///
    /// It takes nanoseconds because `Duration`'s 128-bit arithmetic is too slow here.
    func after(nanoseconds: Int64, at node: Int?, _ body: @escaping () -> Void) {
        heap.plan(Event(node: node, body: body), at: MonotonicInstant(nanoseconds: now.nanoseconds + nanoseconds))
    }

    /// Runs until no event is left or the time limit is reached.
    func run(secondsMax: Double) {
        every(.seconds(1)) {
            for node in self.nodes where node.isUp { node.gossip() }
            // Anti-entropy would never let the events run out.
            if self.unfinishedBuilds == 0 { for node in self.nodes { node.shells.stopReplication() } }
        }
        every(BuildChecker.interval) {
            self.checker.checkIdleSlots()
            for node in self.nodes where node.isUp { node.shells.tick() }
        }
        runEvents(until: .zero + .seconds(secondsMax))
        checker.finish()
        // Let the tasks of the shells end, so that they are freed.
        for node in nodes where node.isUp {
            node.isUp = false
            node.shells.crash()
            node.builds = []
        }
        heap = EventHeap()
        network.breakStreams { _ in true }
        runEvents(until: now + Self.shutdownTimeout)
        network.closeAll()
        heap = EventHeap()
    }

    private func runEvents(until end: MonotonicInstant) {
        tasks.runUntilIdle()
        while let (at, event) = heap.next(), at < end {
            now = at
            if event.node.map({ nodes[$0].isUp }) ?? true { event.body() }
            tasks.runUntilIdle()
        }
    }

    private func every(_ period: Duration, _ event: @escaping () -> Void) {
        after(period) {
            event()
            if self.unfinishedBuilds > 0 { self.every(period, event) }
        }
    }

    // MARK: Clients

    /// Records the run times of one earlier run of each build at a random coordinator.
    ///
    /// No result of those runs remains.
    private func recallEarlierBuilds() {
        var random = SplitMix64(seed: ~settings.seed)
        for build in workload.builds {
            let coordinator = nodes[random.below(nodes.count)]
            for (name, seconds) in workload.earlierRun(of: build, &random) {
                recordRunTime(of: name, seconds: seconds, at: coordinator)
                tasks.runUntilIdle()
            }
        }
    }

    /// Records a step's run time at its coordinator and at the owner of its estimate.
    private func recordRunTime(of name: String, seconds: Double, at coordinator: SimulatedNode) {
        coordinator.shells.recordRunTime(of: name, seconds: seconds)
        let owner = EstimateOwners.owner(
            of: StepName(name), among: coordinator.peers + [coordinator.id])
        if let owner, owner != coordinator.id, coordinator.reaches(self[owner]) {
            self[owner].shells.recordRunTime(of: name, seconds: seconds)
        }
    }

    /// Submits a build to a random node in service.
    private func submit(_ build: BuildWorkload.Build) {
        arrivals[build.id] = arrivals[build.id] ?? now
        var living = nodes.filter { $0.isUp && $0.drain == nil }
        var retryDelay = Duration.seconds(1)
        if let mixed = settings.mixed, mixed.policy == .oneBuildPerNode {
            let bytes = build.recorded.map(\.peakMemoryBytes).max() ?? 0
            living.removeAll { !$0.builds.isEmpty || mixed.nodes[$0.number].memoryBytes < bytes }
            retryDelay = .milliseconds(100)
        }
        guard !living.isEmpty else { return after(retryDelay) { self.submit(build) } }
        let coordinator = living[random.below(living.count)]
        coordinator.builds.append(build)
        coordinator.buildStarts[build.id] = now
        coordinator.shells.start(build)
    }

    func ended(_ build: BuildWorkload.Build) {
        unfinishedBuilds -= 1
        outcome.seconds = (now - .zero).inSeconds
        let seconds = (now - (arrivals.removeValue(forKey: build.id) ?? now)).inSeconds
        outcome.buildSeconds += seconds
        guard build.isSmall else { return }
        outcome.smallBuilds += 1
        outcome.smallSeconds += seconds
        outcome.smallSecondsMax = max(outcome.smallSecondsMax, seconds)
    }

    /// Records that the client of a build that has ended is done, and submits the build that waits for that.
    func returned(_ build: BuildWorkload.Build, from coordinator: SimulatedNode) {
        checker.results.buildReturned(build.id, from: coordinator)
        guard let next = workload.builds.dropFirst(build.index + 1).first, next.arrivalSeconds == nil else { return }
        after(.milliseconds(1)) { self.submit(next) }
    }

    // MARK: Faults

    private func apply(_ fault: BuildScript.Fault, to node: SimulatedNode) {
        switch fault {
        case .kill: stop(node)
        case .drain:
            guard node.isUp, node.drain == nil else { break }
            node.drain = SimulatedDrain(node)
            for other in nodes { other.after(network.detectionDelay()) { other.receiveLoad(of: node) } }
        case .join:
            node.isUp = true
            node.disturb(for: .zero)
            node.refreshView(of: nodes)
            changeMembers([node])
        case .split: split(behind: node)
        case .reset:
            node.disturb(for: .zero)
            network.breakStreams { $0.opener === node || $0.server === node }
        case .fill: node.store.capacity = Self.filledBytes
        case .slow: (node.slowness, hasSlowLinks) = (10, true)
        case .refuse, .deaf:
            node.disturb(for: nil)
            if fault == .refuse { node.refusesSteps = true } else { node.refusesClaims = true }
        }
    }

    /// Stops a node permanently; its clients resubmit their builds to other nodes.
    func stop(_ node: SimulatedNode) {
        node.isUp = false
        node.disturb(for: nil)
        checker.nodeStopped(node)
        node.shells.crash()
        for build in node.builds { after(.seconds(1)) { self.submit(build) } }
        node.builds = []
        changeMembers([node])
    }

    private func split(behind last: SimulatedNode) {
        let side = nodes.filter { $0.id <= last.id }
        for node in nodes { node.disturb(for: Self.partitionDuration) }
        checker.results.partitioned(for: Self.partitionDuration)
        for node in side { node.partition += 1 }
        changeMembers(nodes)
        after(Self.partitionDuration) {
            for node in side { node.partition -= 1 }
            self.changeMembers(self.nodes)
        }
    }

    private func changeMembers(_ changed: [SimulatedNode]) {
        network.breakStreams { !$0.opener.reaches($0.server) }
        for node in nodes { node.after(network.detectionDelay()) { node.refreshView(of: changed) } }
    }

    // MARK: Layers

    /// Creates a layer.
    ///
    /// A step that runs twice produces two different layers, but an image always has the same one.
    func makeLayer(_ layer: Layer) -> LayerDescriptor {
        if let known = images[layer.key] { return known }
        layers.append(layer)
        let bytes = (0..<Digest.byteCount).map { UInt8(truncatingIfNeeded: (layers.count - 1) >> (8 * $0)) }
        guard let id = Digest(bytes: bytes) else { preconditionFailure("a digest of \(bytes.count) bytes") }
        var made = LayerDescriptor(id: id, bytes: layer.bytes)
        if layer.parent == nil { images[layer.key] = made } else { made.created = now.nanoseconds }
        return made
    }
}

extension Digest {
    /// The index in `BuildCluster.layers` of the layer with this id.
    var layerNumber: Int { Int(bytes.withUnsafeBytes { UInt32(littleEndian: $0.loadUnaligned(as: UInt32.self)) }) }
}

extension LayerDescriptor {
    var number: Int { id.layerNumber }
}
