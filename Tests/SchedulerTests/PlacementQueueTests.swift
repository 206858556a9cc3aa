import Admission
import CacheMap
import ClusterModel
import OCI
import Solver
import Testing

@testable import Scheduler

@Suite struct PlacementQueueTests {
    private static let coordinator = PeerID(rawValue: 1)

    private func peer(_ number: UInt64) -> PeerID { PeerID(rawValue: number) }

    private func placement(_ number: Int) -> PlacementID { PlacementID(number: number) }

    private func request(
        node: PeerID? = nil, excluding excluded: [PeerID] = [], holders: [PeerID] = [], platform: Platform? = nil,
        isCoordinatorOnly: Bool = false
    ) -> PlacementRequest {
        var assignment = Assignment.example
        let layer = LayerDescriptor(id: Digest.of([1]), bytes: 1_000_000_000)
        assignment.inputs = [Assignment.Input(chain: LayerChain([layer]), holders: holders.map(Holder.node))]
        assignment.node = node
        assignment.excluded = excluded
        var constraints = PlacementConstraints(platform: platform)
        if isCoordinatorOnly { constraints.coordinator = Self.coordinator }
        return PlacementRequest(assignment: assignment, constraints: constraints, segment: ["make"])
    }

    private func known(_ number: UInt64, _ condition: NodeCondition = .healthy, running: Int = 0) -> NodeInfo {
        NodeInfo(peer: peer(number), condition: condition, slots: 2, running: running)
    }

    private func offer(_ number: UInt64, running: Int = 0) -> Candidate {
        Candidate(peer: peer(number), slots: 2, running: running, queued: 0, bytesToPull: 0)
    }

    /// Runs one request up to the point where the nodes are listed.
    private func actions(
        _ request: PlacementRequest, coordinator: NodeInfo? = nil, _ peers: [NodeInfo]
    ) -> (PlacementQueue, [PlacementQueue.Action]) {
        var queue = PlacementQueue(coordinator: Self.coordinator)
        #expect(queue.handle(.requested(placement(1), request)).map(\.action) == [.listNodes])
        let actions = queue.handle(.nodesListed(placement(1), coordinator: coordinator ?? known(1), peers: peers)).map(
            \.action)
        return (queue, actions)
    }

    private func query(_ actions: [PlacementQueue.Action]) throws -> OfferQuery {
        #expect(actions.count == 1)
        let query: OfferQuery? = if case .ask(let query) = actions.first { query } else { nil }
        return try #require(query)
    }

    private func decision(_ effects: [PlacementQueue.Effect]) throws -> PlacementDecision {
        let decision: PlacementDecision? =
            if case .finish(let decision) = effects.first?.action { decision } else { nil }
        return try #require(decision)
    }

    @Test func `the coordinator and the three best peers are queried, and the best offer wins`() throws {
        var (queue, actions) = actions(
            request(holders: [peer(5)]), (2...6).map { known($0, running: $0 == 6 ? 0 : 2) })
        let query = try query(actions)
        #expect(query.includesCoordinator && query.peers.count == Placement.queriedMax)
        // It holds the input, which takes ten seconds to pull.
        #expect(query.peers.first == peer(5))
        #expect(query.layers.count == 1 && query.primary == 1)
        let effects = queue.handle(.offered(placement(1), [offer(1, running: 2), offer(5)]))
        let decision = try decision(effects)
        #expect(effects.count == 1 && decision.node == peer(5) && decision.candidates.count == 2)
    }

    @Test func `a busy holder and the node of a sibling step are queried among hundreds of idle peers`() throws {
        var peers = (2...300).map { known($0) }
        (peers[200].running, peers[200].queued) = (2, 500)
        let (holder, step) = (peers[200].peer, request(holders: [peers[200].peer]))
        var (queue, actions) = actions(step, peers)
        let first = try query(actions).peers
        #expect(first.count == Placement.queriedMax + 1 && first.last == holder)
        _ = queue.handle(.offered(placement(1), [offer(first[0].rawValue)]))
        _ = queue.handle(.requested(placement(2), step))
        actions = queue.handle(.nodesListed(placement(2), coordinator: known(1), peers: peers)).map(\.action)
        let second = try query(actions).peers
        #expect(second.suffix(2) == [holder, first[0]])
        // Both are full and lack the input, but one of them is fetching it anyway.
        var offers = [offer(second[0].rawValue, running: 2), offer(first[0].rawValue, running: 2)]
        (offers[0].bytesToPull, offers[1].bytesToPull) = (900_000_000, 1_000_000_000)
        #expect(try decision(queue.handle(.offered(placement(2), offers))).node == first[0])
    }

    @Test func `concurrent steps that share a cache mount go to one node, unless it fails them`() throws {
        var (queue, count) = (PlacementQueue(coordinator: Self.coordinator), 0)
        /// Places a step; without affinity it goes to the node `idle`.
        func place(
            _ name: String, build: BuildID = "b", mount: String = "m", excluding: [PeerID] = [], idle: UInt64
        ) throws -> String {
            var step = request(excluding: excluding)
            (step.assignment.vertex.salt, step.sharedMounts, step.step) = (name, [mount], SlotRequest(build: build))
            count += 1
            _ = queue.handle(.requested(placement(count), step))
            var effects = queue.handle(
                .nodesListed(placement(count), coordinator: known(1), peers: [known(2), known(3)]))
            if case .ask = effects.first?.action { effects = queue.handle(.offered(placement(count), [offer(idle)])) }
            let decision = try decision(effects)
            return "\(decision.node.rawValue)\(decision.isPinned ? " pinned" : "")"
        }
        #expect(try place("first", idle: 2) == "2")
        #expect(try place("second", idle: 3) == "2 pinned")
        #expect(try place("of another build", build: "c", idle: 3) == "3")
        #expect(try place("with another mount", mount: "n", idle: 3) == "3")
        #expect(try place("failed there", excluding: [peer(2)], idle: 3) == "3")
        for name in ["first", "second", "failed there"] {
            queue.releaseMounts(of: VertexID(digest: request().assignment.vertex.digest, salt: name))
        }
        #expect(try place("later", idle: 1) == "1")
    }

    @Test func `a node with the segment's cache mounts gets it, unless it is full or lacks a large input`() throws {
        var step = request()
        step.mountHolders = [[peer(150), peer(200)], [], [peer(200)]]
        func place(running: Int = 0, bytesToPull: Int64 = 1_000) throws -> PeerID {
            var (queue, actions) = actions(step, (2...300).map { known($0) })
            let queried = try query(actions).peers
            #expect(queried.first == peer(200) && queried.count == Placement.queriedMax)
            var holder = offer(200, running: running)
            holder.bytesToPull = bytesToPull
            return try decision(queue.handle(.offered(placement(1), [offer(1), holder]))).node
        }
        #expect(try place() == peer(200))
        #expect(try place(running: 2) == Self.coordinator)
        #expect(try place(bytesToPull: 50_000_000) == Self.coordinator)
    }

    @Test func `segments are placed one at a time, and placed vertices count as load`() throws {
        var (queue, _) = actions(request(), [known(2)])
        #expect(queue.handle(.requested(placement(2), request())) == [])
        let effects = queue.handle(.offered(placement(1), [offer(1, running: 2), offer(2)]))
        #expect(effects.map(\.placement) == [placement(1), placement(2)])
        #expect(effects.last?.action == .listNodes)
        _ = queue.handle(.nodesListed(placement(2), coordinator: known(1), peers: [known(2)]))
        // The peer's offer does not include the vertex that was just sent to it.
        let second = try decision(queue.handle(.offered(placement(2), [offer(1, running: 1), offer(2)])))
        #expect(second.candidates.map(\.candidate.running) == [1, 1])
        #expect(second.node == Self.coordinator)
    }

    @Test func `a segment stays on its node, unless that node failed it or is gone`() throws {
        let stays = actions(request(node: peer(2)), [known(2), known(3)]).1
        #expect(stays == [.finish(PlacementDecision(node: peer(2)))])
        for request in [request(node: peer(2), excluding: [peer(2)]), request(node: peer(4))] {
            _ = try query(actions(request, [known(2), known(3)]).1)
        }
    }

    @Test func `degraded nodes are queried after healthy ones, and an unresponsive node is the last resort`() throws {
        var (queue, first) = actions(request(excluding: [Self.coordinator]), [known(2, .degraded), known(3)])
        #expect(try query(first).peers == [peer(3)])
        let second = queue.handle(.offered(placement(1), [])).map(\.action)
        #expect(try query(second).peers == [peer(2)])
        #expect(try decision(queue.handle(.offered(placement(1), []))).node == peer(3))
    }

    @Test func `draining peers, suspect peers and peers of another platform are not queried`() throws {
        var suspect = known(3)
        suspect.isSuspect = true
        var other = known(4)
        other.platforms = [Platform(os: "linux", architecture: "arm64")]
        let wanted = request(platform: Platform(os: "linux", architecture: "amd64"))
        var coordinator = emulator(at: Self.coordinator)
        coordinator.capabilities = NodeCapabilities(emulators: ["amd64"])
        let query = try query(actions(wanted, coordinator: coordinator, [known(2, .draining), suspect, other]).1)
        // No native node is available, so the emulator is used.
        #expect(query.includesCoordinator && query.peers.isEmpty)
        let found = try self.query(actions(wanted, coordinator: coordinator, [known(5)]).1)
        #expect(!found.includesCoordinator && found.peers == [peer(5)])
    }

    @Test func `a segment moves away from a draining coordinator`() throws {
        let asked = try query(actions(request(node: Self.coordinator), coordinator: known(1, .draining), [known(2)]).1)
        #expect(!asked.includesCoordinator && asked.peers == [peer(2)])
    }

    private func emulator(at peer: PeerID) -> NodeInfo {
        NodeInfo(peer: peer, platforms: [Platform(os: "linux", architecture: "arm64")], slots: 2)
    }

    @Test func `a vertex that has failed on all nodes is unplaceable`() throws {
        let actions = actions(request(excluding: [Self.coordinator, peer(2)]), [known(2)]).1
        #expect(actions == [.finish(nil)])
    }

    @Test func `a coordinator-only vertex is placed without a query`() throws {
        let wanted = request(node: peer(2), isCoordinatorOnly: true)
        let first = actions(wanted, coordinator: known(1, .draining), [known(2)]).1
        #expect(first == [.finish(PlacementDecision(node: Self.coordinator, constraints: wanted.constraints))])
        #expect(
            actions(request(excluding: [Self.coordinator], isCoordinatorOnly: true), [known(2)]).1 == [.finish(nil)])
    }

    @Test func `a suspect node is queried when it is the only eligible one`() throws {
        var wanted = request()
        wanted.constraints.labels = [try #require(LabelConstraint(flag: "gpu=yes"))]
        var suspect = known(3)
        (suspect.isSuspect, suspect.labels) = (true, ["gpu": "yes"])
        let asked = try query(actions(wanted, [known(2), suspect]).1)
        #expect(asked.peers == [peer(3)])
        #expect(!asked.includesCoordinator)
    }

    @Test(arguments: UInt64(0)..<200)
    func `in a random cluster, exactly the nodes that satisfy the constraints can get a step`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        let (native, foreign) = (Platform.host, Platform(os: "linux", architecture: "s390x"))
        let nodes = (1...6).map { (number: UInt64) in
            var node = known(number)
            node.platforms = [random.next() % 4 == 0 ? foreign : native]
            node.labels = ["zone": random.next() % 3 == 0 ? "a" : "b"]
            node.capabilities = NodeCapabilities(
                entitlements: random.next() % 3 == 0 ? [] : ["security.insecure"],
                emulators: random.next() % 2 == 0 ? [] : ["s390x"])
            return node
        }
        // The segment started on some node, which may not satisfy this step's constraints.
        var wanted = request(node: peer(1 + random.next() % 6), platform: foreign)
        wanted.constraints.entitlements = ["security.insecure"]
        wanted.constraints.labels = [try #require(LabelConstraint(flag: "zone!=a"))]
        let allowed = nodes.filter { $0.labels["zone"] == "b" && !$0.capabilities.entitlements.isEmpty }
        let tiers = [
            allowed.filter { $0.platforms == [foreign] }, allowed.filter { !$0.capabilities.emulators.isEmpty },
            allowed,
        ]
        let suitable = Set((tiers.first { !$0.isEmpty } ?? []).map(\.peer))
        let chosen: [PeerID] =
            switch try #require(actions(wanted, coordinator: nodes[0], Array(nodes.dropFirst())).1.first) {
            case .ask(let query): query.peers + (query.includesCoordinator ? [Self.coordinator] : [])
            case .finish(let decision): decision.map { [$0.node] } ?? []
            case .listNodes: []
            }
        #expect(suitable.isSuperset(of: chosen))
        #expect(chosen.isEmpty == suitable.isEmpty)
    }

    @Test func `ending a vertex on a node that has none violates a precondition`() async {
        await #expect(processExitsWith: .failure) {
            var queue = PlacementQueue(coordinator: PeerID(rawValue: 1))
            _ = queue.handle(.ended(on: PeerID(rawValue: 2)))
        }
    }

    @Test func `a remote cache hit gets the measured run time and download rate`() {
        var queue = PlacementQueue(coordinator: Self.coordinator)
        let offer = RemoteCacheHit(place: "cache", bytes: 40_000_000)
        #expect(queue.withEstimates(offer, step: "RUN make 1", in: .root) == offer)
        queue.profiles.update(StepName("RUN make 2"), in: .root, of: .root, at: 1) { $0.add(seconds: 3) }
        _ = queue.handle(.downloaded(bytes: 10_000_000, seconds: 1))
        // Too small to measure a rate.
        _ = queue.handle(.downloaded(bytes: 1_000, seconds: 1))
        let withEstimates = queue.withEstimates(offer, step: "RUN make 1", in: .root)
        #expect(withEstimates.runSeconds == 3 && withEstimates.fetchSeconds == 4 && !withEstimates.isRunFaster)
    }
}
