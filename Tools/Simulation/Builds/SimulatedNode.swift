internal import ClusterModel
internal import Solver

/// A node of simulated builds: its parts, and the cluster as it sees it.
final class SimulatedNode {
    /// So long after a fault all nodes have noticed it and have told the new arbiters of their runs.
    private static let settlingTime = Duration.seconds(5)

    unowned let world: BuildWorld
    let id: PeerID
    private(set) lazy var home = SimulatedHome(self)
    private(set) lazy var executor = SimulatedExecutor(self)
    private(set) lazy var slots = SimulatedSlots(self)
    let claims = SimulatedClaims()
    private(set) lazy var store = SimulatedStore(self)

    var isUp = true
    /// Nodes reach each other when this is equal.
    var side = 0
    /// How many times as slow as others its link is.
    var slowness = 1
    var refusesSteps = false
    /// Until then a fault of this node excuses what it costs.
    private(set) var disturbedUntil = MonotonicInstant(nanoseconds: -1)
    /// The other nodes that it believes to be there, by id, and the same with the loads that it heard last.
    private(set) var peers: [PeerID] = []
    private(set) var known: [KnownNode] = []

    init(number: Int, in world: BuildWorld) {
        self.world = world
        id = PeerID(rawValue: UInt64(number + 1))
    }

    /// Its name in scripts.
    var number: Int { Int(id.rawValue) - 1 }

    /// As it would describe itself in gossip.
    var described: KnownNode {
        let load = slots.current
        return KnownNode(
            peer: id, standing: refusesSteps ? .unable : .well, slots: world.settings.slots, running: load.running,
            queued: load.queued)
    }

    func reaches(_ other: SimulatedNode) -> Bool { isUp && other.isUp && side == other.side }

    /// Has something happen later, if the node is still there.
    func after(_ delay: Duration, _ happening: @escaping () -> Void) {
        world.after(delay) { if self.isUp { happening() } }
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
            } else if !reaches(other), isKnown {
                peers.remove(at: place)
                known.remove(at: place)
                claims.arbiter.nodeLost(other.id)
                home.tell(.nodeLost(other.id))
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

    /// What a step with these layers would cost here.
    func offer(_ question: PlacementQuestion) -> Candidate {
        let load = Candidate.load(slots.current, arriving: executor.arriving, slots: world.settings.slots)
        let input = question.layers.prefix(question.primary)
        var offer = Candidate(
            peer: id, slots: world.settings.slots, running: load.running, queued: load.queued,
            bytesToPull: store.missingBytes(of: question.layers),
            holdsPrimaryInput: !input.isEmpty && input.allSatisfy(store.holds), seeksSlots: slots.seeksSlots)
        offer.lendsSlot = question.step.map(slots.wouldLend) ?? false
        return offer
    }
}
