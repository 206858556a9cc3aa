package import Cluster
internal import ClusterCache
package import ClusterModel
package import Execution
package import Gossip
internal import Interfaces
internal import LLB
internal import OCI
internal import Scheduler
internal import Solver
internal import SwiftProtobuf
package import Tasks

extension PeerService {
    /// Reports a node's load and the bytes that it would have to fetch for a step.
    package static let offer = Self("offer")
    /// Stores and returns the profiles of steps.
    package static let profiles = Self("profiles")
}

/// Chooses nodes for segments; the shell of `PlacementQueue` and `EstimateOwners`.
package actor SchedulerShell: NodeComponent {
    let dialer: any ClusterMembership
    let clock: any NodeClock
    private let runner: any StepRunner
    private let layers: any LayerStore
    private let slots: Slots
    let shares: NodeShares
    let jobs: TaskRegistry
    private let steps: WaitingSteps
    private let peerLoads: PeerLoads
    private let loadWatch: LoadWatch
    var queue: PlacementQueue
    /// The recent queries for profiles, by the steps that they ask about.
    var queries: [ProfileQuery.Key: [ProfileQuery]] = [:]
    let bucket: (any CacheBucket)?
    private var count = 0
    /// The live peers at the last placement, each with its description.
    private var listed: (members: [Member], nodes: [NodeInfo]) = ([], [])
    /// Recent negative results of `canPlace`, because hundreds of waiting steps check the same against hundreds of
    /// nodes.
    private var unplaceable: (constraints: Set<PlacementConstraints>, since: Duration) = ([], .zero)
    /// The placements that wait for their turn.
    private var waiting: [PlacementID: CheckedContinuation<PlacementQueue.Action, Never>] = [:]

    /// `executor` is this node's, whose load and capabilities the scheduler reads.
    package init(executor: Executor, dialer: any ClusterMembership, clock: any NodeClock) {
        self.dialer = dialer
        self.clock = clock
        runner = executor.runner
        layers = executor.layers
        slots = executor.slots
        steps = executor.waiting
        shares = executor.shares
        jobs = executor.jobs
        bucket = executor.records.bucket
        peerLoads = PeerLoads(dialer: dialer, jobs: executor.jobs)
        loadWatch = LoadWatch(executor: executor, clock: clock)
        queue = PlacementQueue(coordinator: dialer.selfID)
    }

    /// Chooses a node and counts the vertex as its load until `ended`; nil if no node qualifies.
    ///
    /// `reported` are capabilities that nodes have reported directly; they replace those from gossip.
    func place(_ request: PlacementRequest, reported: [PeerID: NodeCapabilities] = [:]) async -> PlacementDecision? {
        runner.refreshCapabilities(for: request.constraints)
        count += 1
        let id = PlacementID(number: count)
        var action = await next(for: id, after: .requested(id, request))
        while true {
            switch action {
            case .listNodes:
                let peers = peers(reported)
                action = await next(for: id, after: .nodesListed(id, coordinator: coordinator, peers: peers))
            case .ask(let query): action = await next(for: id, after: .offered(id, await offers(query)))
            case .finish(let decision): return decision
            }
        }
    }

    /// Describes the constraints that each node does not meet; nil if all nodes meet them.
    func explain(_ constraints: PlacementConstraints, hasRun: Bool, reported: [PeerID: NodeCapabilities]) -> String? {
        let nodes: [NodeInfo] = [coordinator] + peers(reported)
        guard let text = hasRun ? constraints.explanation(among: nodes) : constraints.obstacles(among: nodes) else {
            return nil
        }
        let stalled = dialer.upPeers.count - dialer.livePeers.count
        return stalled > 0 ? text + "; nodes excluded because their transfers stall: \(stalled)" : text
    }

    /// Whether some node satisfies the constraints.
    ///
    /// A negative result is cached for `Dispatcher.pollInterval`.
    func canPlace(_ constraints: PlacementConstraints) -> Bool {
        if clock.elapsed - unplaceable.since >= Dispatcher.pollInterval { unplaceable = ([], clock.elapsed) }
        guard !unplaceable.constraints.contains(constraints) else { return false }
        if constraints.canBePlaced(among: [coordinator] + peers([:])) { return true }
        unplaceable.constraints.insert(constraints)
        return false
    }

    /// Returns the node with the most memory for a step among those that satisfy one of the `choices`.
    func largestNode(for choices: [PlacementConstraints], excluding excluded: [PeerID]) -> (name: String, bytes: Int64)?
    {
        let nodes = [coordinator] + peers([:])
        return choices.compactMap { choice in
            var constraints = choice
            constraints.excludedNodes += excluded
            return constraints.largestNode(among: nodes)
        }.max { $0.bytes < $1.bytes }
    }

    /// Whether some node that is up allows the entitlement.
    nonisolated func isAllowed(_ entitlement: Entitlement) -> Bool {
        runner.node.capabilities.entitlements.contains(entitlement)
            || dialer.upPeers.contains { $0.metadata.capabilities.entitlements.contains(entitlement) }
    }

    /// The platforms of this node, then those that only other nodes run.
    nonisolated var platforms: [Platform] {
        var seen: Set<Platform> = []
        let others = dialer.livePeers.map(Self.known).flatMap(\.allPlatforms).sorted { "\($0)" < "\($1)" }
        return (runner.node.allPlatforms + others).filter { seen.insert($0).inserted }
    }

    private func peers(_ reported: [PeerID: NodeCapabilities]) -> [NodeInfo] {
        let members = dialer.livePeers
        if members.count != listed.members.count {
            listed.nodes = members.map(Self.known)
        } else if members != listed.members {
            // Mostly the loads of a few members have changed.
            for (index, member) in members.enumerated() where member != listed.members[index] {
                listed.nodes[index] = Self.known(member)
            }
        }
        listed.members = members
        guard !reported.isEmpty else { return listed.nodes }
        return listed.nodes.map { node in
            var node = node
            node.capabilities = reported[node.peer] ?? node.capabilities
            return node
        }
    }

    /// Records that a vertex has left its node.
    func ended(on node: PeerID) { _ = queue.handle(.ended(on: node)) }

    /// Records that a step no longer uses its cache mounts on its node.
    func releaseMounts(of vertex: VertexID) { queue.releaseMounts(of: vertex) }

    /// Records the download rate from outside the cluster.
    func downloaded(bytes: Int64, seconds: Double) { _ = queue.handle(.downloaded(bytes: bytes, seconds: seconds)) }

    /// Adds this node's fetch and run time estimates to a remote cache hit.
    func withEstimates(_ offer: RemoteCacheHit, step name: String, in scope: CacheScope) -> RemoteCacheHit {
        queue.withEstimates(offer, step: name, in: scope)
    }

    /// Handles an event, resumes other placements, and returns this placement's next order once it is its turn.
    private func next(for id: PlacementID, after event: PlacementQueue.Event) async -> PlacementQueue.Action {
        var own: PlacementQueue.Action?
        for effect in queue.handle(event) {
            if effect.placement == id {
                own = effect.action
            } else {
                waiting.removeValue(forKey: effect.placement)?.resume(returning: effect.action)
            }
        }
        if let own { return own }
        return await withCheckedContinuation { waiting[id] = $0 }
    }

    private var coordinator: NodeInfo {
        let load = slots.current
        var node = runner.node
        node.condition = max(runner.condition, dialer.isDraining ? .draining : .healthy)
        node.running = load.running
        node.queued = load.queued
        return node
    }

    /// The platforms whose steps a member runs, the native one first.
    package static func platforms(of member: Member) -> [String] { known(member).allPlatforms.map(\.description) }

    private static func known(_ member: Member) -> NodeInfo {
        var platforms = member.platforms.compactMap { Platform($0) }
        if platforms.indices.contains(Int(member.load.platform)) { platforms.swapAt(0, Int(member.load.platform)) }
        var node = NodeInfo(
            peer: member.id, condition: member.load.isDraining ? .draining : member.schedulingCondition,
            isSuspect: member.state != .alive, platforms: platforms.isEmpty ? nil : platforms,
            slots: member.slots, running: Int(member.load.running), queued: Int(member.load.queued))
        node.name = member.name
        node.labels = member.labels
        node.capabilities = member.metadata.capabilities
        node.memory = member.load.memory
        return node
    }

    /// Collects the offers that arrive in time, this node's first.
    private func offers(_ query: OfferQuery) async -> [Candidate] {
        var here: [Candidate] = []
        if query.includesCoordinator {
            here.append(
                await ownOffer(
                    query.layers, primary: query.primary, step: query.step, estimate: query.estimate,
                    memoryBytes: query.memoryBytes))
        }
        return here + (await peerOffers(query, within: PeerClient.offerTimeout))
    }

    /// Collects the offers that arrive within `limit` from peers that are not draining, in the order of the query.
    ///
    /// With `onlyFreeSlots`, the offer of a peer that has been busy since may be an earlier one.
    private nonisolated func peerOffers(
        _ query: OfferQuery, within limit: Duration, onlyFreeSlots: Bool = false
    ) async -> [Candidate] {
        let calls = PeerClient(dialer: dialer)
        return await query.peers.concurrentMap { peer -> Candidate? in
            let offer =
                if onlyFreeSlots {
                    await self.peerLoads.load(of: peer, within: limit)
                } else {
                    try? await calls.dialer.whileResponsive(peer) {
                        try await calls.offer(query, at: peer, within: limit)
                    }
                }
            guard let offer, !offer.draining else { return nil }
            var candidate = Candidate(
                peer: peer, slots: max(1, Int(offer.slots)), running: Int(offer.running), queued: Int(offer.queued),
                bytesToPull: max(0, offer.missingBytes), holdsPrimaryInput: offer.holdsPrimary,
                isRebalancing: offer.isRebalancing)
            candidate.offersSpareSlot = offer.offersSpareSlot
            candidate.lacksMemory = offer.lacksMemory
            candidate.cpuLoad = PeerMessage.cpus(offer.cpuLoad)
            if offer.hasWaitSeconds { candidate.waitSeconds = StepEstimate.clamped(offer.waitSeconds) }
            // The comparisons also reject NaN.
            if offer.cpuSpeed >= 1 { candidate.slowdown = self.runner.cpuSpeed / offer.cpuSpeed }
            candidate.linkRate = [offer.linkRate, self.runner.linkRate(from: peer) ?? 0].filter { $0 >= 1 }.min()
            return candidate
        }.compactMap(\.self)
    }

    /// Returns this node's offer for a step whose first `primary` layers are its primary input.
    private nonisolated func ownOffer(
        _ wanted: [LayerDescriptor], primary: Int, step: SlotRequest?, estimate: StepEstimate?, memoryBytes: Int64
    ) async -> Candidate {
        let load = steps.load(of: slots)
        let missing = wanted.indices.filter { !layers.contains(wanted[$0].id) }
        var offer = Candidate(
            peer: dialer.selfID, slots: slots.effectiveCount, running: load.running, queued: load.queued,
            bytesToPull: missing.map { wanted[$0] }.totalBytes,
            holdsPrimaryInput: primary > 0 && missing.first ?? primary >= primary, isRebalancing: steps.isRebalancing)
        offer.lacksMemory = await steps.lacksMemory(for: memoryBytes, in: slots)
        if var step {
            offer.cpuLoad = await slots.busyCPUs / Double(runner.cpuCount)
            step.account = shares.account(of: step.scope)
            offer.offersSpareSlot = await slots.wouldGrantSpareSlot(to: step)
        }
        if let estimate { offer.waitSeconds = await steps.expectedWait(of: estimate, for: slots) }
        return offer
    }

    package nonisolated func register(in services: inout PeerServiceRegistry) {
        services.register(.offer) { try await self.serveOffer($0, from: $1) }
        services.register(unary: .profiles) { request, _ in try await self.serveProfiles(request) }
    }

    /// Serves the peer service `offer`.
    package nonisolated func serveOffer(_ stream: any PeerStream, from peer: PeerID) async throws {
        let request = try await stream.receive(Peerbuild_Peer_V1_OfferRequest.self)
        var response = try await serve(request, from: peer)
        let isBusy = response.queued > 0 || response.running >= response.slots
        response.isWatched = request.watch && isBusy && !response.draining
        try await stream.send(response)
        if response.isWatched { try await loadWatch.waitForChange(wasRebalancing: response.isRebalancing) }
        await stream.finish()
    }

    /// Returns the answer to an offer query.
    package nonisolated func serve(
        _ request: Peerbuild_Peer_V1_OfferRequest, from peer: PeerID
    ) async throws -> Peerbuild_Peer_V1_OfferResponse {
        guard request.layers.count <= PeerMessage.layersMax * PeerMessage.outputsMax else {
            throw PeerCallError.malformed("\(request.layers.count) layers")
        }
        let estimate = request.hasEstimate ? PeerMessage.estimate(request.estimate) : nil
        var step = SlotRequest(
            build: BuildID(request.build), priority: BuildPriority(code: request.priority), estimate: estimate)
        step.scope = try PeerMessage.scope(request.scope)
        let offer = await ownOffer(
            try request.layers.map(PeerMessage.layer), primary: Int(request.primary),
            step: request.hasBuild ? step : nil, estimate: estimate,
            memoryBytes: StepUsage.clamped(bytes: request.memoryBytes))
        var response = Peerbuild_Peer_V1_OfferResponse()
        response.slots = UInt32(offer.slots)
        response.running = UInt32(offer.running)
        response.queued = UInt32(offer.queued)
        response.draining = dialer.isDraining
        response.missingBytes = offer.bytesToPull
        response.holdsPrimary = offer.holdsPrimaryInput
        response.isRebalancing = offer.isRebalancing
        response.offersSpareSlot = offer.offersSpareSlot
        response.lacksMemory = offer.lacksMemory
        response.cpuLoad = offer.cpuLoad
        response.cpuSpeed = runner.cpuSpeed
        response.linkRate = runner.linkRate(from: peer) ?? 0
        if let wait = offer.waitSeconds { response.waitSeconds = wait }
        return response
    }
}

/// Looks for free slots on other nodes while steps wait in this node's queue; the shell of `RebalancePolicy`.
extension SchedulerShell {
    /// Runs until the task is cancelled.
    ///
    /// It sends no queries while the queue is empty.
    package nonisolated func run() async {
        var policy = RebalancePolicy(node: dialer.selfID)
        for await _ in steps.arrivals {
            for round in 0... {
                let delay = RebalancePolicy.delay(beforeRound: round)
                guard steps.hasMovable, (try? await clock.sleep(for: delay)) != nil else { break }
                let peers = dialer.livePeers.filter { $0.slots > 0 }.map(Self.known)
                var event: RebalancePolicy.Event? = .due(steps.movable, peers: peers, changed: peerLoads.takeChanged())
                while let next = event { event = await perform(policy.handle(next, at: steps.now)) }
            }
        }
    }

    /// Performs the effects and returns the next event of the round; nil when the round is over.
    private nonisolated func perform(_ effects: [RebalancePolicy.Effect]) async -> RebalancePolicy.Event? {
        for effect in effects {
            switch effect {
            case .requeue(let number, let node): steps.requeue(number, to: node)
            case .prefetch(let number, let node): steps.prefetch(number, at: node)
            case .ask(let query):
                let others = await peerOffers(
                    query, within: RebalancePolicy.queryTimeout,
                    onlyFreeSlots: query.layers.isEmpty && query.estimate == nil && query.memoryBytes == 0)
                return .offered(await waitOffer(query) + others)
            }
        }
        return nil
    }

    /// This node's offer with the step's remaining wait, if the query includes this node.
    private nonisolated func waitOffer(_ query: OfferQuery) async -> [Candidate] {
        guard query.includesCoordinator, let step = query.estimate else { return [] }
        let load = slots.current
        var offer = Candidate(
            peer: dialer.selfID, slots: slots.effectiveCount, running: load.running, queued: load.queued, bytesToPull: 0
        )
        offer.waitSeconds = await steps.expectedWait(of: step, for: slots, isWaiting: true)
        return [offer]
    }
}

extension PeerClient {
    /// Requests the peer's offer: its load, and the bytes that it would have to pull.
    func offer(
        _ query: OfferQuery, at peer: PeerID, within limit: Duration
    ) async throws -> Peerbuild_Peer_V1_OfferResponse {
        let request = Peerbuild_Peer_V1_OfferRequest.with {
            $0.layers = query.layers.map(PeerMessage.layer)
            $0.primary = UInt32(query.primary)
            $0.memoryBytes = query.memoryBytes
            if let step = query.step, let build = step.group.build {
                $0.build = build.rawValue
                $0.priority = Int32(step.priority.rawValue)
            }
            $0.scope = query.step?.scope.path ?? ""
            if let estimate = query.estimate { $0.estimate = PeerMessage.estimate(estimate) }
        }
        return try await dialer.call(.offer, at: peer, request, timeout: limit)
    }
}
