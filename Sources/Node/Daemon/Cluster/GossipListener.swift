internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Gossip
internal import Synchronization
internal import Wire

/// Joins the cluster, and passes the events of gossip to the node's components.
final class GossipListener: Sendable {
    private let peers: PeerNetwork
    private let components: [any NodeComponent]
    private let records: RecordServer
    private let doctor: Doctor
    private let jobs: TaskRegistry
    /// The end of the seed timeout.
    ///
    /// Nil once the node has reached another node, or if it has no seeds.
    private let joinDeadline: Mutex<ContinuousClock.Instant?>

    /// `seedTimeout` is nil without seeds.
    init(
        peers: PeerNetwork, components: [any NodeComponent], records: RecordServer, doctor: Doctor,
        seedTimeout: Duration?, jobs: TaskRegistry
    ) {
        self.peers = peers
        self.components = components
        self.records = records
        self.doctor = doctor
        self.jobs = jobs
        joinDeadline = Mutex(seedTimeout.map { .now + $0 })
    }

    /// Whether the node has seeds, has not reached another node yet, and is within its seed timeout.
    var isJoining: Bool { joinDeadline.withLock { $0.map { .now < $0 } ?? false } }

    /// Runs until the task is cancelled or the links stop.
    func run() async {
        await discover()
        await peers.cluster.run(seeds: peers.seeds.lookUp()) { await self.handle($0) }
    }

    /// Adds the nodes that multicast DNS discovers to the configured seeds.
    private func discover() async {
        guard let discovery = peers.discovery else { return }
        await peers.seeds.setDiscovered([])
        // Anyone on the local network can cause a change, so only one lookup runs at a time.
        let found = LatestValue<[PeerAddress]>()
        jobs.start { [seeds = peers.seeds, cluster = peers.cluster] in
            await found.forEach { addresses in
                await seeds.setDiscovered(addresses)
                await cluster.handle(.seedsResolved(seeds.lookUp()))
            }
        }
        await discovery.start { found.put($0) }
    }

    private func handle(_ event: ClusterShell.Event) async {
        switch event {
        case .changed(let change): await memberChanged(change)
        case .delivered(let bytes, let peer): await peers.digests.handle(.delivered(bytes, from: peer))
        case .deliveredDirect(let bytes, let peer):
            guard !doctor.receiveProbe(bytes, from: peer) else { break }
            await peers.digests.receive(bytes, from: peer) { [records] in records.answer($0) }
        case .mapRootDiffers(let peer): await peers.digests.handle(.rootDiffers(peer))
        }
    }

    private func memberChanged(_ change: MemberChange) async {
        let peer = change.member.id
        let isPeer = peer != peers.cluster.selfID
        if isPeer, change.member.isUp { joinDeadline.withLock { $0 = nil } }
        for component in components { await component.memberChanged(change) }
        guard isPeer, [.died, .left, .restarted].contains(change.kind) else { return }
        for component in components { await component.nodeLost(peer, hasLeft: change.kind == .left) }
    }
}
