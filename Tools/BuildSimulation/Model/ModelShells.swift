internal import Cluster
internal import ClusterModel
internal import Scheduler
internal import Solver

/// A fast model of a node's shells, for large clusters and for the baseline with random placement.
///
/// It drives the same state machines as the real shells, in the same order, but with callbacks instead of tasks and
/// messages. Change it when a shell changes that order.
final class ModelShells: NodeShells {
    private unowned let node: SimulatedNode
    private let slotCount: Int
    let coordinator: ModelCoordinator
    let executor: ModelExecutor
    let slots: ModelSlots
    let claims = ModelClaimServer()

    // Cached here, because peers query these values millions of times.
    var load = (running: 0, queued: 0)
    var arrivingCount = 0
    /// The time from which one of the queued steps would move to any free slot.
    var rebalancesFrom = MonotonicInstant(nanoseconds: .max)
    private var leasesRenewedAt = MonotonicInstant.zero

    init(_ node: SimulatedNode) {
        self.node = node
        slotCount = node.cluster.settings.slots
        (coordinator, executor, slots) = (ModelCoordinator(node), ModelExecutor(node), ModelSlots(node))
    }

    var stepCount: Int { load.running + load.queued + arrivingCount }

    var drainingStepCount: Int { executor.stepCount }

    var runs: [SimulatedRun] { executor.runs }

    var neededLayers: Set<Int> {
        Set(coordinator.solver.neededResults.filter { $0.holders.contains(node.id) }.flatMap(\.layers).map(\.number))
    }

    var isEmpty: Bool { coordinator.isEmpty && executor.runs.isEmpty && claims.arbiter.heldCount == 0 }

    func start(_ build: BuildWorkload.Build) { coordinator.start(build) }

    func recordRunTime(of name: String, seconds: Double) { coordinator.decide(.ran(name, seconds: seconds)) }

    func tick() {
        guard node.cluster.hasFullDisks, node.cluster.now - leasesRenewedAt >= SimulatedStore.leaseRenewalInterval
        else { return }
        leasesRenewedAt = node.cluster.now
        coordinator.renewLeases()
    }

    func peerJoined() { for run in executor.runs { run.arbiter = nil } }

    func peerLost(_ peer: PeerID) {
        for run in executor.runs where run.arbiter == peer { run.arbiter = nil }
        claims.arbiter.nodeLost(peer)
        coordinator.handle(.nodeLost(peer))
    }

    func membersChanged() { executor.notifyArbiters() }

    func evictSteps() { node.cluster.network.breakStreams(atOnce: true) { $0.server === node && $0.carriesStep } }

    func crash() { executor.crash() }

    /// Queries nodes for offers; a draining peer makes none.
    ///
    /// `isWaiting` means that the step is in this node's queue.
    func offers(_ query: OfferQuery, isWaiting: Bool, timeout: Duration, then: @escaping ([Candidate]) -> Void) {
        let queried = query.includesCoordinator ? [node.id] + query.peers : query.peers
        node.cluster.network.query(queried, from: node, timeout: timeout) { [node] other in
            guard other === node || other.drain == nil else { return nil }
            return other.model.offer(query, isWaiting: isWaiting && other === node, at: node.cluster.now)
        } then: {
            then($0)
        }
    }

    private func offer(_ query: OfferQuery, isWaiting: Bool, at now: MonotonicInstant) -> Candidate {
        let load = Candidate.load(load, arriving: arrivingCount, slots: slotCount)
        var offer = Candidate(
            peer: node.id, slots: slotCount, running: load.running, queued: load.queued, bytesToPull: 0,
            isRebalancing: rebalancesFrom <= now)
        if !query.layers.isEmpty {
            offer.bytesToPull = node.store.missingBytes(of: query.layers)
            offer.holdsPrimaryInput =
                query.primary > 0 && query.layers.prefix(query.primary).allSatisfy(node.store.holds)
        }
        if let step = query.step { offer.offersSpareSlot = slots.wouldGrantSpareSlot(to: step) }
        offer.waitSeconds = query.estimate.map { slots.expectedWait(of: $0, isWaiting: isWaiting) }
        return offer
    }
}
