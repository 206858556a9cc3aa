internal import CacheMap
internal import ClusterModel
internal import OCI
internal import Scheduler
internal import Simulation
internal import Solver

/// Counts the calls that the cores choose for the steps of a schedule: for offers, claims, estimates and a cache mount.
///
/// All steps of a build are placed at once, among idle nodes, and end in the same second.
struct BuildCalls {
    /// The run time of each step of a build; the first uses the cache mount, if there is one.
    private static let stepSeconds = [20.0, 5, 1]
    /// The keys by which an idle node announces its replica of a mount.
    private static let holderKeys = 5
    private static let slots = 4

    private(set) var (placement, claims, estimates) = (0, 0, 0)
    private(set) var mounts: MountCluster
    /// The keys that the steps add to the cache map, by second.
    private(set) var additions: [[ChurnSchedule.Addition]] = []
    private var holders: [PeerID] = []
    private var builds = 0

    init(_ schedule: ChurnSchedule) {
        mounts = MountCluster(seed: schedule.seed, size: schedule.nodes, losesCalls: false)
        for second in schedule.seconds {
            mounts.advance(by: 1)
            additions.append([])
            for (kind, coordinator) in second.builds { build(at: mounts.ids[coordinator], kind) }
            for (old, _) in second.replacements {
                mounts.declareDead(mounts.ids[old])
                mounts.join()
            }
        }
    }

    private func peers(of node: PeerID) -> [PeerID] { mounts.nodes[node]?.live.subtracting([node]).sorted() ?? [] }

    private mutating func build(at coordinator: PeerID, _ kind: ChurnSchedule.Kind) {
        builds += 1
        let (known, names) = (peers(of: coordinator), Self.stepSeconds.indices.map { name(ofStep: $0) })
        estimates += EstimateOwners.queries(for: names.map(StepName.init), coordinator: coordinator, peers: known).count
        var queue = PlacementQueue(coordinator: coordinator)
        for (index, name) in names.enumerated() {
            let (key, hasMount) = (CacheKey(Digest.of(name.utf8)), kind == .cacheMount && index == 0)
            var request = PlacementRequest(
                assignment: Assignment(
                    vertex: VertexID(digest: key.digest), segment: SegmentID(number: index), key: key, aliases: [],
                    inputs: [], excluded: [], rest: [], secondaryInputs: [], ignoresCache: kind == .noCache,
                    requiresOptionalDevices: false), segment: [name])
            if hasMount { request.mountHolders = [holders] }
            guard let node = place(request, PlacementID(number: index + 1), in: &queue, at: coordinator, among: known),
                let number = mounts.ids.firstIndex(of: node)
            else { preconditionFailure("step \(name) has no node") }
            claims += ClaimSearch(key: key, claimant: node).arbiters(among: peers(of: node)).count { $0 != node }
            if EstimateOwners.owner(of: StepName(name), among: known + [coordinator]) != coordinator { estimates += 1 }
            if hasMount {
                mounts.step(at: node)
                mounts.becomeIdle(node)
                if !holders.contains(node) { holders.append(node) }
            }
            additions[additions.count - 1].append((number, hasMount ? 1 + Self.holderKeys : 1, Self.stepSeconds[index]))
        }
    }

    /// Returns a name without digits, which would make all steps similar.
    private func name(ofStep index: Int) -> String {
        String(decoding: "\(builds)0\(index)".utf8.map { $0 + 49 }, as: UTF8.self)
    }

    private mutating func place(
        _ request: PlacementRequest, _ id: PlacementID, in queue: inout PlacementQueue, at coordinator: PeerID,
        among peers: [PeerID]
    ) -> PeerID? {
        var event = PlacementQueue.Event.requested(id, request)
        while true {
            switch queue.handle(event).first?.action {
            case .listNodes:
                event = .nodesListed(
                    id, coordinator: NodeInfo(peer: coordinator, slots: Self.slots),
                    peers: peers.map { NodeInfo(peer: $0, slots: Self.slots) })
            case .ask(let query):
                placement += query.peers.count
                let asked = query.peers + (query.includesCoordinator ? [coordinator] : [])
                let answering = asked.filter { mounts.nodes[$0]?.isRunning == true }
                event = .offered(
                    id, answering.map { Candidate(peer: $0, slots: Self.slots, running: 0, queued: 0, bytesToPull: 0) })
            case .finish(let decision): return decision?.node
            case nil: return nil
            }
        }
    }
}
