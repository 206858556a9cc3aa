internal import ClusterModel
internal import Scheduler
internal import Solver

/// A node of the build simulation, with its view of the cluster.
final class SimulatedNode {
    /// The time after a fault by which all nodes have detected it and have claimed their runs at the new arbiters.
    private static let settlingDelay = Duration.seconds(5)

    unowned let cluster: BuildCluster
    let id: PeerID
    private(set) lazy var shells = NodeShells(self)
    private(set) lazy var store = SimulatedStore(self)
    private(set) lazy var cpu = SimulatedCPU(self)
    /// The unfinished builds that this node coordinates.
    var builds: [BuildWorkload.Build] = []
    /// The time at which each build that it has ever coordinated began here.
    var buildStarts: [BuildID: MonotonicInstant] = [:]
    /// The last time at which a step arrived or was granted its claim.
    var lastStepAt = MonotonicInstant.zero

    var isUp = true
    /// Nodes in the same partition reach each other.
    var partition = 0
    /// The factor by which its link is slower than normal.
    var slowness = 1
    var refusesSteps = false
    var refusesClaims = false
    /// Nil while the node is in service.
    var drain: SimulatedDrain?
    /// Until this time, a fault of the node excuses repeated work and idle slots.
    private(set) var disturbedUntil = MonotonicInstant(nanoseconds: -1)
    /// The peers that it considers live, sorted by id.
    private(set) var peers: [PeerID] = []
    /// The same peers, with their last gossiped load.
    private(set) var known: [NodeInfo] = [] { didSet { viewVersion += 1 } }
    private(set) var viewVersion = 0

    init(number: Int, in cluster: BuildCluster) {
        self.cluster = cluster
        id = PeerID(rawValue: UInt64(number + 1))
    }

    /// The node's name in scripts.
    var number: Int { Int(id.rawValue) - 1 }

    /// The node's own description, as it would gossip it.
    var info: NodeInfo {
        let load = shells.load
        var info = NodeInfo(
            peer: id, condition: drain != nil ? .draining : refusesSteps ? .notReady : .healthy,
            slots: cluster.settings.slots(of: number), running: load.running, queued: load.queued)
        info.memory = cluster.settings.announcedMemory(of: number)
        return info
    }

    /// The runs that wait for a slot, oldest first.
    var queuedRuns: [SimulatedRun] { shells.runs.filter { $0.queuedSince != nil } }

    func reaches(_ other: SimulatedNode) -> Bool { isUp && other.isUp && partition == other.partition }

    /// Schedules an event, which is dropped if the node is down by then.
    func after(_ delay: Duration, _ event: @escaping () -> Void) {
        cluster.after(nanoseconds: delay.nanoseconds, at: number, event)
    }

    /// Records a fault of this duration; nil is permanent.
    func disturb(for duration: Duration?) {
        let end = duration.map { cluster.now + $0 + Self.settlingDelay } ?? MonotonicInstant(nanoseconds: .max)
        disturbedUntil = max(disturbedUntil, end)
    }

    /// Reports the end of a build; returns false if this node no longer coordinates it.
    func finish(_ id: BuildID, with result: Result<Assignment.Input, VertexFailure>) -> Bool {
        guard let index = builds.firstIndex(where: { $0.id == id }) else { return false }
        cluster.checker.buildEnded(id, at: self, with: result)
        cluster.ended(builds.remove(at: index))
        return true
    }

    /// Detects which of these nodes are reachable.
    func refreshView(of others: [SimulatedNode]) {
        for other in others where other !== self {
            let index = peers.lastIndex { $0 < other.id }.map { $0 + 1 } ?? 0
            let isKnown = index < peers.count && peers[index] == other.id
            if reaches(other), !isKnown {
                peers.insert(other.id, at: index)
                known.insert(other.info, at: index)
                shells.peerJoined(known[index])
            } else if !reaches(other), isKnown {
                peers.remove(at: index)
                known.remove(at: index)
                shells.peerLost(other.id)
            }
        }
    }

    /// Receives the two loads of one gossip period: one with a probe, one with an ack.
    func gossip() {
        for _ in 0..<min(2, known.count) {
            let index = cluster.random.below(known.count)
            let other = cluster[known[index].peer]
            if reaches(other) { known[index] = other.info }
        }
    }

    /// Receives a peer's load by broadcast, as at the start of its drain.
    func receiveLoad(of other: SimulatedNode) {
        if reaches(other), let index = peers.firstIndex(of: other.id) { known[index] = other.info }
    }
}
