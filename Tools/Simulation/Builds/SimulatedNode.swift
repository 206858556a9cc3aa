internal import ClusterModel
internal import Scheduler
internal import Solver

/// A node of simulated builds: its parts, and the cluster as it sees it.
final class SimulatedNode {
    /// So long after a fault all nodes have noticed it and have told the new arbiters of their runs.
    private static let settlingTime = Duration.seconds(5)

    unowned let world: BuildWorld
    let id: PeerID
    private let slotCount: Int
    private(set) lazy var coordinator = SimulatedCoordinator(self)
    private(set) lazy var executor = SimulatedExecutor(self)
    private(set) lazy var slots = SimulatedSlots(self)
    let claims = SimulatedClaims()
    private(set) lazy var store = SimulatedStore(self)

    /// Its parts keep these up to date here: peers ask for them millions of times.
    var load = (running: 0, queued: 0)
    var arrivingCount = 0
    /// From then on a step in its queue goes to any free slot.
    var rebalancesFrom = MonotonicInstant(nanoseconds: .max)

    var isUp = true
    /// Nodes reach each other when this is equal.
    var side = 0
    /// How many times as slow as others its link is.
    var slowness = 1
    var refusesSteps = false
    /// Nil while it is in service.
    var drain: SimulatedDrain?
    /// Until then a fault of this node excuses what it costs.
    private(set) var disturbedUntil = MonotonicInstant(nanoseconds: -1)
    /// The other nodes that it believes to be there, by id, and the same with the loads that it heard last.
    private(set) var peers: [PeerID] = []
    private(set) var known: [NodeInfo] = []

    init(number: Int, in world: BuildWorld) {
        self.world = world
        slotCount = world.settings.slots
        id = PeerID(rawValue: UInt64(number + 1))
    }

    /// Its name in scripts.
    var number: Int { Int(id.rawValue) - 1 }

    /// As it would describe itself in gossip.
    var described: NodeInfo {
        NodeInfo(
            peer: id, condition: drain != nil ? .draining : refusesSteps ? .notReady : .healthy, slots: world.settings.slots,
            running: load.running,
            queued: load.queued)
    }

    func reaches(_ other: SimulatedNode) -> Bool { isUp && other.isUp && side == other.side }

    /// Has something happen later, if the node is still there.
    func after(_ delay: Duration, _ happening: @escaping () -> Void) {
        world.after(nanoseconds: delay.nanoseconds, at: number, happening)
    }

    /// Notes a fault that lasts so long; nil is for ever.
    func disturb(for time: Duration?) {
        let end = time.map { world.now + $0 + Self.settlingTime } ?? MonotonicInstant(nanoseconds: .max)
        disturbedUntil = max(disturbedUntil, end)
    }

    /// Learns which of these nodes are there.
    func refreshView(of others: [SimulatedNode]) {
        for other in others where other !== self {
            let place = peers.lastIndex { $0 < other.id }.map { $0 + 1 } ?? 0
            let isKnown = place < peers.count && peers[place] == other.id
            if reaches(other), !isKnown {
                peers.insert(other.id, at: place)
                known.insert(other.described, at: place)
                for run in executor.runs { run.arbiter = nil }
            } else if !reaches(other), isKnown {
                peers.remove(at: place)
                known.remove(at: place)
                for run in executor.runs where run.arbiter == other.id { run.arbiter = nil }
                claims.arbiter.nodeLost(other.id)
                coordinator.tell(.nodeLost(other.id))
            }
        }
        executor.tellArbiters()
    }

    /// A period of gossip brings two loads: one with a ping, one with an ack.
    func gossip() {
        for _ in 0..<min(2, known.count) {
            let place = world.random.below(known.count)
            let other = world[known[place].peer]
            if reaches(other) { known[place] = other.described }
        }
    }

    /// News of a drain spreads as that of a member does.
    func hearLoad(of other: SimulatedNode) {
        if reaches(other), let place = peers.firstIndex(of: other.id) { known[place] = other.described }
    }

    /// Asks nodes what a step would cost them; a peer that drains makes no offer.
    ///
    /// `isWaiting`: the step is in this node's queue.
    func offers(
        _ query: OfferQuery, isWaiting: Bool, within limit: Duration, then: @escaping ([Candidate]) -> Void
    ) {
        let asked = query.includesCoordinator ? [id] + query.peers : query.peers
        world.network.ask(
            asked, for: self, within: limit,
            { [world] other in
                guard other === self || other.drain == nil else { return nil }
                return other.offer(query, isWaiting: isWaiting && other === self, at: world.now)
            },
            then: then)
    }

    private func offer(_ query: OfferQuery, isWaiting: Bool, at now: MonotonicInstant) -> Candidate {
        let load = Candidate.load(load, arriving: arrivingCount, slots: slotCount)
        var offer = Candidate(
            peer: id, slots: slotCount, running: load.running, queued: load.queued, bytesToPull: 0,
            isRebalancing: rebalancesFrom <= now)
        if !query.layers.isEmpty {
            offer.bytesToPull = store.missingBytes(of: query.layers)
            offer.holdsPrimaryInput =
                query.primary > 0 && query.layers.prefix(query.primary).allSatisfy(store.holds)
        }
        if let step = query.step { offer.offersSpareSlot = slots.wouldGrantSpareSlot(to: step) }
        offer.waitSeconds = query.estimate.map { slots.expectedWait(of: $0, isWaiting: isWaiting) }
        return offer
    }
}
