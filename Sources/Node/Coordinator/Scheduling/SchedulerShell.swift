internal import Cluster
internal import ClusterModel
internal import Execution
internal import Files
internal import Gossip
internal import LLB
internal import OCI
internal import Scheduler
internal import Snapshots
internal import Solver

/// Chooses nodes for segments: carries out what `PlacementQueue` decides.
actor SchedulerShell {
    private let dialer: any PeerDialer
    private let snapshots: SnapshotStore
    private let slots: Slots
    private let steps: WaitingSteps
    private let cluster: ClusterShell
    private let fitness: RuntimeHealth
    private let capabilities: LocalCapabilities
    private var queue: PlacementQueue
    private var count = 0
    /// Recent negative answers of `canPlace`: hundreds of waiting steps ask the same about hundreds of nodes.
    private var unplaceable: (constraints: Set<PlacementConstraints>, since: ContinuousClock.Instant) = ([], .now)
    /// Placements whose turn has not come.
    private var waiting: [PlacementID: CheckedContinuation<PlacementQueue.Order, Never>] = [:]

    init(
        dialer: any PeerDialer, snapshots: SnapshotStore, slots: Slots, steps: WaitingSteps, cluster: ClusterShell,
        fitness: RuntimeHealth, capabilities: LocalCapabilities
    ) {
        self.dialer = dialer
        self.snapshots = snapshots
        self.slots = slots
        self.steps = steps
        self.cluster = cluster
        self.fitness = fitness
        self.capabilities = capabilities
        queue = PlacementQueue(coordinator: dialer.selfID)
    }

    /// Decides, and counts the vertex as given to that node until `ended`; nil when no node qualifies.
    ///
    /// `reported` are capabilities that nodes have reported directly; they replace those from gossip.
    func place(_ request: PlacementRequest, reported: [PeerID: NodeCapabilities] = [:]) async -> PlacementDecision? {
        capabilities.refresh(for: request.constraints)
        count += 1
        let id = PlacementID(number: count)
        var order = await next(for: id, after: .requested(id, request))
        while true {
            switch order {
            case .survey:
                let peers = peers(reported)
                order = await next(for: id, after: .surveyed(id, coordinator: coordinator, peers: peers))
            case .ask(let question): order = await next(for: id, after: .offered(id, await offers(question)))
            case .settle(let decision): return decision
            }
        }
    }

    /// Says which of the constraints each node does not meet; nil if all nodes meet them.
    func explain(_ constraints: PlacementConstraints, reported: [PeerID: NodeCapabilities]) -> String? {
        guard let text = constraints.explanation(among: [coordinator] + peers(reported)) else { return nil }
        let stalled = cluster.upPeers.count - dialer.livePeers.count
        return stalled > 0 ? text + "; nodes left out because transfers with them stall: \(stalled)" : text
    }

    /// Whether some node takes a vertex with these constraints; a negative answer may be `NodeWait.period` old.
    func canPlace(_ constraints: PlacementConstraints) -> Bool {
        if .now - unplaceable.since >= NodeWait.period { unplaceable = ([], .now) }
        guard !unplaceable.constraints.contains(constraints) else { return false }
        if constraints.canBePlaced(among: [coordinator] + peers([:])) { return true }
        unplaceable.constraints.insert(constraints)
        return false
    }

    /// Whether some node that is up allows the entitlement.
    nonisolated func isAllowed(_ entitlement: Entitlement) -> Bool {
        capabilities.entitlements.contains(entitlement)
            || cluster.upPeers.contains { $0.metadata.capabilities.entitlements.contains(entitlement) }
    }

    /// The platforms of this node, then those that only other nodes run.
    nonisolated var platforms: [Platform] {
        var seen: Set<Platform> = []
        let others = dialer.livePeers.map(Self.known).flatMap(\.allPlatforms).sorted { "\($0)" < "\($1)" }
        return (capabilities.node.allPlatforms + others).filter { seen.insert($0).inserted }
    }

    private func peers(_ reported: [PeerID: NodeCapabilities]) -> [NodeInfo] {
        dialer.livePeers.map { member in
            var node = Self.known(member)
            node.capabilities = reported[member.id] ?? node.capabilities
            return node
        }
    }

    /// The vertex came back from its node.
    func ended(on node: PeerID) { _ = queue.handle(.ended(on: node)) }

    /// The step came back from its node, and no longer uses its cache mounts there.
    func releaseMounts(of vertex: VertexID) { queue.releaseMounts(of: vertex) }

    /// Learns how long a step took.
    func ran(_ name: String, seconds: Double) { _ = queue.handle(.ran(name, seconds: seconds)) }

    /// The seconds of those steps of the graph that this node knows, and the coarse names of the others.
    func expected(of graph: DefinitionGraph) -> (seconds: [Digest: Double], unknown: [String]) {
        queue.expected(of: graph)
    }

    /// The seconds of those coarse names that this node knows.
    func known(_ names: [String]) -> [String: Double] { queue.known(names) }
    /// The time that steps of this name took before; nil when none has run for this home.
    func expectedSeconds(of name: String) -> Double? { queue.knownSeconds(of: name) }

    /// Learns how fast content comes from outside the cluster.
    func downloaded(bytes: Int64, seconds: Double) { _ = queue.handle(.downloaded(bytes: bytes, seconds: seconds)) }

    /// The offer of a cache with the times that this node expects.
    func priced(_ offer: RemoteCacheHit, step name: String) -> RemoteCacheHit { queue.priced(offer, step: name) }

    /// Hands out what placements need next and returns what this one does, which may have to wait for its turn.
    private func next(for id: PlacementID, after event: PlacementQueue.Event) async -> PlacementQueue.Order {
        var own: PlacementQueue.Order?
        for effect in queue.handle(event) {
            if effect.placement == id {
                own = effect.order
            } else {
                waiting.removeValue(forKey: effect.placement)?.resume(returning: effect.order)
            }
        }
        if let own { return own }
        return await withCheckedContinuation { waiting[id] = $0 }
    }

    private var coordinator: NodeInfo {
        let load = slots.current
        var node = capabilities.node
        (node.standing, node.running, node.queued) = (standing, load.running, load.queued)
        return node
    }

    private var standing: NodeCondition {
        if fitness.lack != nil { return .unable }
        if cluster.isDraining { return .draining }
        // That its loop was late says less of this node than its own slots do.
        let isDiskLow = FileSystem.freeBytes(at: snapshots.root).map { $0 < DiskWatermark.lowBytes } ?? false
        return isDiskLow ? .strained : .well
    }

    static func known(_ member: Member) -> NodeInfo {
        var platforms = member.platforms.compactMap { Platform($0) }
        if platforms.indices.contains(Int(member.load.platform)) { platforms.swapAt(0, Int(member.load.platform)) }
        var node = NodeInfo(
            peer: member.id, standing: member.load.isDraining ? .draining : member.standing,
            isSuspect: member.state != .alive, platforms: platforms.isEmpty ? nil : platforms,
            slots: member.slots, running: Int(member.load.running), queued: Int(member.load.queued))
        (node.name, node.labels, node.capabilities) = (member.name, member.labels, member.metadata.capabilities)
        return node
    }

    /// The offers that come in time, in the order of the question.
    private func offers(_ question: PlacementQuestion) async -> [Candidate] {
        var here = question.includesCoordinator ? [ownOffer(question)] : []
        if question.includesCoordinator, let step = question.step {
            here[0].lendsSlot = await slots.wouldLend(to: step)
            if let outlook = step.outlook { here[0].waitSeconds = await steps.expectedWait(of: outlook, for: slots) }
        }
        return here + (await Self.offers(of: question, dialer, within: PeerCalls.offerLimit))
    }

    /// The offers of the question's peers that come within the limit, in its order.
    static func offers(
        of question: PlacementQuestion, _ dialer: any PeerDialer, within limit: Duration
    ) async -> [Candidate] {
        let calls = PeerCalls(dialer: dialer)
        let answers = await withTaskGroup(of: (Int, Candidate?).self) { group in
            for (index, peer) in question.peers.enumerated() {
                group.addTask { (index, await Self.offer(of: peer, question, calls, limit)) }
            }
            return await group.reduce(into: [(Int, Candidate?)]()) { $0.append($1) }
        }
        return answers.sorted { $0.0 < $1.0 }.compactMap(\.1)
    }

    private func ownOffer(_ question: PlacementQuestion) -> Candidate {
        let load = steps.load(of: slots)
        let missing = question.layers.filter { !snapshots.contains($0.id) }
        let input = question.layers.prefix(question.primary)
        return Candidate(
            peer: dialer.selfID, slots: slots.count, running: load.running, queued: load.queued,
            bytesToPull: missing.totalBytes,
            holdsPrimaryInput: !input.isEmpty && input.allSatisfy { snapshots.contains($0.id) })
    }

    /// What the peer says that the segment would cost it; nil when it says nothing in time, or drains.
    private static func offer(
        of peer: PeerID, _ question: PlacementQuestion, _ calls: PeerCalls, _ limit: Duration
    ) async -> Candidate? {
        guard
            let offer = try? await calls.offer(
                question.layers, primary: question.primary, step: question.step, at: peer, within: limit),
            !offer.draining
        else { return nil }
        var candidate = Candidate(
            peer: peer, slots: max(1, Int(offer.slots)), running: Int(offer.running), queued: Int(offer.queued),
            bytesToPull: max(0, offer.missingBytes),
            holdsPrimaryInput: offer.holdsPrimary, seeksSlots: offer.seeksSlots)
        candidate.lendsSlot = offer.lendsSlot
        if offer.hasWaitSeconds { candidate.waitSeconds = DurationEstimate.clamped(offer.waitSeconds) }
        return candidate
    }
}
