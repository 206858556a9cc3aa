package import ClusterModel
package import Gossip
package import SwiftProtobuf
package import Tasks

/// Lists the live peers and opens streams to them.
package protocol PeerDialer: AnyObject, Sendable {
    var selfID: PeerID { get }
    /// The peers that are up and whose transfers do not stall, sorted by ID.
    var livePeers: [Member] { get }
    /// The IDs of `livePeers`.
    var livePeerIDs: [PeerID] { get }
    /// Returns the member if it is one of `livePeers`.
    func livePeer(_ peer: PeerID) -> Member?
    /// Runs `body`, which waits for a peer, and cancels it if that peer's process is silent for `timeout`.
    ///
    /// A peer that only takes long to do its work is not silent, because its event loop answers pings. One that is
    /// suspect or was just found silent gets a fifth of `timeout`. A value that `body` returns is never dropped.
    ///
    /// - Throws: `PeerCallError.silent`, or the error of `body`.
    func whileResponsive<Value: Sendable>(
        _ peer: PeerID, timeout: Duration, _ body: @escaping @Sendable () async throws -> Value
    ) async throws -> Value
    /// Returns the peers that have not answered a recent ping of `whileResponsive`, with the age of that ping.
    func silentPeers() async -> [PeerID: Duration]
    /// Counts another node's `silentPeers` toward the next timeouts, so that a build does not wait at each of its nodes.
    func addSilentPeers(_ ages: [PeerID: Duration]) async
    /// Whether this process was paused so recently that its member list may be out of date.
    func hasJustResumed() async -> Bool
    /// The clock of the timeouts of calls.
    var clock: any NodeClock { get }
    /// Opens a stream to a live peer.
    func open(_ service: PeerService, to peer: PeerID, priority: StreamPriority) async throws -> any PeerStream
    /// Returns those `peers`, in order, to which `open` need not dial.
    func linked(among peers: [PeerID]) async -> [PeerID]
    /// Returns a node's display name.
    func name(of peer: PeerID) -> String
    /// Returns a node's label `zone`; the nodes without one form a zone of their own.
    func zone(of peer: PeerID) -> String?
}

extension PeerDialer {
    package func name(of holder: Holder) -> String { holder.name { name(of: $0) } }
}

/// A `PeerDialer` with the membership state that the scheduler needs.
package protocol ClusterMembership: PeerDialer {
    /// Whether this node is cordoned or draining.
    var isDraining: Bool { get }
    /// The live peers, plus those with which transfers stall.
    var upPeers: [Member] { get }
}

extension PeerDialer {
    /// The system's clock; only the simulation has another one.
    package var clock: any NodeClock { SystemClock() }

    package var livePeerIDs: [PeerID] { livePeers.map(\.id) }

    package func livePeer(_ peer: PeerID) -> Member? { livePeers.first { $0.id == peer } }

    /// Only runs `body`; a dialer without links cannot ping.
    package func whileResponsive<Value: Sendable>(
        _ peer: PeerID, timeout: Duration, _ body: @escaping @Sendable () async throws -> Value
    ) async throws -> Value {
        try await body()
    }

    /// Waits for a peer that a build can do without, unless it is silent for `PeerClient.silenceTimeout`.
    package func whileResponsive<Value: Sendable>(
        _ peer: PeerID, _ body: @escaping @Sendable () async throws -> Value
    ) async throws -> Value {
        try await whileResponsive(peer, timeout: PeerClient.silenceTimeout, body)
    }

    /// Calls peers concurrently, and returns the answers in the order of `peers`, without those of failed calls.
    ///
    /// A call ends after `timeout`, or when its peer has been silent for `silenceTimeout`.
    /// `ClusterShell.unansweredPeers` names those peers.
    package func ask<Answer: Sendable>(
        _ peers: [PeerID], _ service: PeerService, timeout: Duration,
        silenceTimeout: Duration = PeerClient.commandSilenceTimeout,
        _ body: @escaping @Sendable (PeerID, any PeerStream) async throws -> Answer
    ) async -> [(peer: PeerID, answer: Answer)] {
        await peers.concurrentMap { peer -> (peer: PeerID, answer: Answer)? in
            try? await self.whileResponsive(peer, timeout: silenceTimeout) {
                try await self.withStream(service, to: peer, timeout: timeout) { (peer, try await body(peer, $0)) }
            }
        }.compactMap { $0 }
    }

    package func silentPeers() async -> [PeerID: Duration] { [:] }

    package func addSilentPeers(_ ages: [PeerID: Duration]) async {}

    package func hasJustResumed() async -> Bool { false }

    package func zone(of peer: PeerID) -> String? { nil }

    package func linked(among peers: [PeerID]) async -> [PeerID] { [] }

    /// Splits peers, in their given order, into those in this node's zone and the others.
    package func byZone(_ peers: [PeerID]) -> (near: [PeerID], far: [PeerID]) {
        let own = zone(of: selfID)
        var (near, far) = ([PeerID](), [PeerID]())
        for peer in peers { if zone(of: peer) == own { near.append(peer) } else { far.append(peer) } }
        return (near, far)
    }

    /// Returns the peers in their given order, with those in this node's zone first.
    package func nearestFirst(_ peers: [PeerID]) -> [PeerID] {
        let (near, far) = byZone(peers)
        return near + far
    }

    /// The live peers that are not draining, and so may store replicas.
    package var peersInService: [PeerID] { livePeers.filter { !$0.load.isDraining }.map(\.id) }

    /// The peers in service or, if all are cordoned, the live peers: for replicas that are better there than nowhere.
    package var peersPreferringService: [PeerID] {
        let inService = peersInService
        return inService.isEmpty ? livePeerIDs : inService
    }

    /// Returns the placement of replicas among some members, with their current zones.
    package func replicaPlacement(among nodes: [PeerID]) -> ReplicaPlacement {
        var zones: [PeerID: String] = [:]
        for node in nodes + [selfID] { zones[node] = zone(of: node) }
        return ReplicaPlacement(among: nodes, zones: zones)
    }

    /// The placement of replicas among the peers in service.
    package var replicaPlacement: ReplicaPlacement { replicaPlacement(among: peersInService) }

    /// Makes a unary call: sends one request and returns the one response.
    ///
    /// - Throws: `PeerCallError.timedOut` after `timeout`, or the error of the link.
    package func call<Response: Message>(
        _ service: PeerService, at peer: PeerID, _ request: some Message, timeout: Duration = PeerClient.defaultTimeout
    ) async throws -> Response {
        try await withStream(service, to: peer, timeout: timeout) { stream in
            try await stream.send(request)
            await stream.finish()
            return try await stream.receive(Response.self)
        }
    }

    /// Makes a streaming call, which ends when `body` returns, the task is cancelled or `timeout` has passed.
    package func withStream<Value: Sendable>(
        _ service: PeerService, to peer: PeerID, priority: StreamPriority? = nil, timeout: Duration,
        _ body: @escaping @Sendable (any PeerStream) async throws -> Value
    ) async throws -> Value {
        try await withTimeout(timeout, orThrow: PeerCallError.timedOut(service, peer), clock: clock) {
            try await self.open(service, to: peer, priority: priority ?? service.priority).use(body)
        }
    }

    /// Makes a streaming call of unlimited length; it fails when the link's pings go unanswered.
    package func withStream<Value>(
        _ service: PeerService, to peer: PeerID, _ body: (any PeerStream) async throws -> Value
    ) async throws -> Value {
        try await open(service, to: peer).use(body)
    }

    /// Opens a stream that outlives the calling scope; the caller must reset it.
    package func open(_ service: PeerService, to peer: PeerID) async throws -> any PeerStream {
        try await open(service, to: peer, priority: service.priority)
    }

    /// Whether `localhost` is the same machine for all live nodes, because they reach each other over loopback.
    package var sharesLoopback: Bool { livePeers.allSatisfy(\.address.isLoopback) }

    /// Whether the peer is this node or a live peer.
    package func isLive(_ peer: PeerID) -> Bool { peer == selfID || livePeer(peer) != nil }

    /// Whether the peer is live, and may pull or push with the credentials of this node's clients.
    package func mayGetCredentials(_ peer: PeerID) -> Bool {
        peer == selfID || livePeer(peer)?.metadata.capabilities.contains(.untrusted) == false
    }
}

/// Opens a stream in a way that the caller can cancel while the link is still being dialed.
///
/// A dial to an unresponsive peer takes seconds to fail, and all callers share it, so none can cancel it. The wait
/// therefore runs in its own task, which ends with the dial.
func openUnlessCancelled(_ open: @escaping @Sendable () async throws -> any PeerStream) async throws -> any PeerStream {
    let opened = Promise<any PeerStream>()
    let dial = Task {
        do {
            let stream = try await open()
            if !opened.fulfil(stream) { stream.reset() }
        } catch {
            opened.fail(error)
        }
    }
    do {
        return try await opened.value
    } catch {
        dial.cancel()
        // The stream may have been opened at the same moment.
        if !opened.fail(error) { try? opened.outcome?.get().reset() }
        throw error
    }
}
