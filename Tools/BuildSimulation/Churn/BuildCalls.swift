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
    private static let slots = 4

    private(set) var (placement, claims, estimates, mounts) = (0, 0, 0, 0)
    /// The keys that the steps add to the cache map, by second.
    private(set) var additions: [[ChurnSchedule.Addition]] = []
    /// The nodes in the order of their first start, and those that are up.
    private var ids: [PeerID] = []
    private var live: Set<PeerID> = []
    /// The nodes that have written to the mount, the last one first.
    private var holders: [PeerID] = []
    private var builds = 0

    init(_ schedule: ChurnSchedule) {
        var random = SplitMix64(seed: schedule.seed)
        ids = (0..<schedule.nodes).map { _ in PeerID(rawValue: random.next()) }
        live = Set(ids)
        for second in schedule.seconds {
            additions.append([])
            for (kind, coordinator) in second.builds { build(at: ids[coordinator], kind) }
            for (old, _) in second.replacements {
                live.remove(ids[old])
                ids.append(PeerID(rawValue: random.next()))
                live.insert(ids[ids.count - 1])
            }
        }
    }

    private func peers(of node: PeerID) -> [PeerID] { live.subtracting([node]).sorted() }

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
            if hasMount { request.mountHolders = [Array(holders.filter(live.contains).prefix(1))] }
            guard let node = place(request, PlacementID(number: index + 1), in: &queue, at: coordinator, among: known),
                let number = ids.firstIndex(of: node)
            else { preconditionFailure("step \(name) has no node") }
            claims += ClaimSearch(key: key, claimant: node).arbiters(among: peers(of: node)).count { $0 != node }
            if EstimateOwners.owner(of: StepName(name), among: known + [coordinator]) != coordinator { estimates += 1 }
            if hasMount {
                // The two last writers are asked, and the snapshot is offered to one node.
                mounts += holders.prefix(2).count { $0 != node && live.contains($0) } + 1
                holders = [node] + holders.filter { $0 != node }
            }
            additions[additions.count - 1].append((number, 1, Self.stepSeconds[index]))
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
                let answering = asked.filter(live.contains)
                event = .offered(
                    id, answering.map { Candidate(peer: $0, slots: Self.slots, running: 0, queued: 0, bytesToPull: 0) })
            case .finish(let decision): return decision?.node
            case nil: return nil
            }
        }
    }
}
