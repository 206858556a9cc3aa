internal import Cluster
internal import ClusterModel
internal import Gossip
internal import Scheduler
internal import Tasks

/// A node's view of the membership, and its streams over `BuildNetwork`.
final class SimulatedDialer: ClusterMembership, @unchecked Sendable {
    private unowned let node: SimulatedNode
    let selfID: PeerID
    let clock: any NodeClock
    private var members: (list: [Member], version: Int) = ([], -1)
    /// Whether it knows no peers.
    private let isIsolated: Bool

    init(_ node: SimulatedNode, clock: any NodeClock, isIsolated: Bool = false) {
        self.isIsolated = isIsolated
        self.node = node
        self.clock = clock
        selfID = node.id
    }

    var isDraining: Bool { node.drain != nil }

    var upPeers: [Member] { livePeers }

    var livePeers: [Member] {
        if !isIsolated, members.version != node.viewVersion { members = (node.known.map(member), node.viewVersion) }
        return members.list
    }

    func name(of peer: PeerID) -> String { "node\(peer.rawValue - 1)" }

    func open(_ service: PeerService, to peer: PeerID, priority: StreamPriority) async throws -> any PeerStream {
        try Task.checkCancellation()
        guard !isIsolated, node.peers.contains(peer) else { throw PeerCallError.unknownPeer(peer) }
        let (network, server) = (node.cluster.network, node.cluster[peer])
        let stream = network.open(from: node, to: server)
        let (near, far) = (SimulatedStream(stream, at: node), SimulatedStream(stream, at: server))
        (near.other, far.other) = (far, near)
        stream.openerLost = { near.fail(.linkLost) }
        stream.serverLost = { far.fail(.linkLost) }
        stream.send(to: server) { [selfID] in server.shells.serve(service, from: selfID, on: far) }
        return near
    }

    func member(_ peer: NodeInfo) -> Member {
        var load = LoadRecord()
        (load.slots, load.running, load.queued) = (UInt16(peer.slots), UInt16(peer.running), UInt16(peer.queued))
        load.memory = peer.memory
        if peer.condition == .draining { load.flags = .draining }
        if peer.condition == .notReady { load.fault = .runtime }
        let name = name(of: peer.peer)
        let metadata = MemberMetadata(name: name, address: PeerAddress(host: name, port: 1), slots: load.slots)
        return Member(id: peer.peer, metadata: metadata, load: load)
    }
}

/// One end of a `BuildNetwork.Stream`.
///
/// As on a real link, a reset discards the messages that were not read yet.
private final class SimulatedStream: PeerStream, @unchecked Sendable {
    enum Failure: PeerStreamFailure {
        case reset, linkLost

        var isLinkLost: Bool { self == .linkLost }
    }

    private let stream: BuildNetwork.Stream
    private unowned let node: SimulatedNode
    /// Nil once this end has failed.
    var other: SimulatedStream?
    private var inbox: ArraySlice<[UInt8]> = []
    private var isFinished = false
    private var failure: Failure?
    private var wake: ((()) -> Void)?

    init(_ stream: BuildNetwork.Stream, at node: SimulatedNode) {
        self.stream = stream
        self.node = node
    }

    func send(_ message: [UInt8]) async throws {
        if let failure { throw failure }
        deliver { $0.inbox.append(message) }
    }

    func receive() async throws -> [UInt8]? {
        while true {
            if let failure { throw failure }
            if let message = inbox.popFirst() { return message }
            if isFinished { return nil }
            try await callback { wake = $0 }
        }
    }

    func finish() async { deliver { $0.isFinished = true } }

    func reset() {
        deliver { [stream] in
            $0.node.cluster.network.close(stream)
            $0.fail(.reset)
        }
        fail(.reset)
    }

    func fail(_ reason: Failure) {
        failure = failure ?? reason
        other = nil
        wake?(())
    }

    private func deliver(_ change: @escaping (SimulatedStream) -> Void) {
        guard let other else { return }
        stream.send(to: other.node) {
            change(other)
            other.wake?(())
        }
    }
}
