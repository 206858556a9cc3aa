internal import Cluster
internal import ClusterModel
internal import Gossip
internal import Interfaces
internal import SwiftProtobuf
internal import Tasks

extension PeerService {
    /// Drains, cordons or uncordons a node.
    static let drain = Self("drain")
}

/// The client and server sides of the drain service, which lets a client of one node cordon or drain any member.
struct DrainService: NodeComponent {
    /// Cordons or uncordons a member if `cordon` is set, and otherwise drains it.
    typealias Request = Peerbuild_Peer_V1_DrainRequest

    /// A draining node sends progress every second.
    static let idleTimeout = Duration.seconds(30)

    let cluster: ClusterShell
    let own: NodeDrain

    /// Performs the request on the member with that name or ID, or on this node if `name` is nil.
    ///
    /// - Throws: `NodeError.unknownMember`, `DrainError`, `CancellationError`, or the error of `onProgress`.
    func send(_ request: Request, to name: String?, onProgress: @escaping NodeDrain.Listener) async throws {
        guard let name, name != "\(cluster.selfID)", name != cluster.name(of: cluster.selfID) else {
            return try await perform(request, onProgress)
        }
        let members = cluster.upPeers.filter { $0.name == name || "\($0.id)" == name }
        guard let member = members.first else { throw NodeError.unknownMember(name) }
        guard members.count == 1 else {
            let ids = members.map { "\($0.id)" }.joined(separator: ", ")
            throw DrainError("several nodes are named \"\(name)\"; select one by its ID: \(ids)")
        }
        let stream = try await Self.awaiting(from: member) { try await cluster.open(.drain, to: member.id) }
        defer { stream.reset() }
        try await Self.awaiting(from: member) { try await stream.send(request) }
        while true {
            let event = try await Self.awaiting(from: member) {
                try await stream.receive(Peerbuild_Peer_V1_DrainEvent.self)
            }
            switch event.event {
            case .underWay(let text): try await onProgress(DrainProgress(.underWay, text))
            case .complete(let text): return try await onProgress(DrainProgress(.complete, text))
            case .incomplete(let text): return try await onProgress(DrainProgress(.incomplete, text))
            case .failed(let reason): throw DrainError(reason)
            case .done: return
            case nil: continue
            }
        }
    }

    private static func awaiting<Value: Sendable>(
        from member: Member, _ body: @escaping @Sendable () async throws -> Value
    ) async throws -> Value {
        do {
            let timeoutError = PeerCallError.timedOut(.drain, member.id)
            return try await withTimeout(idleTimeout, orThrow: timeoutError, body)
        } catch {
            try Task.checkCancellation()
            throw DrainError(
                "node \(member.name) has stopped or is unreachable (\(error)); "
                    + "see `peerbuild status`, or address it with --addr")
        }
    }

    private func perform(_ request: Request, _ onProgress: NodeDrain.Listener) async throws {
        guard !request.hasCordon else { return try await own.setCordoned(request.cordon) }
        let timeout = request.hasTimeoutMilliseconds ? Duration.milliseconds(request.timeoutMilliseconds) : nil
        try await own.run(within: timeout, onProgress: onProgress)
    }

    func register(in services: inout PeerServiceRegistry) {
        services.register(.drain) { stream, _ in try await serve(stream) }
    }

    /// Serves a peer's request.
    ///
    /// A drain ends as soon as its progress cannot be sent.
    func serve(_ stream: any PeerStream) async throws {
        let request = try await stream.receive(Request.self, timeout: Self.idleTimeout)
        do {
            try await perform(request) { try await stream.send(Self.message($0)) }
            if request.hasCordon { try await stream.send(Peerbuild_Peer_V1_DrainEvent.with { $0.done = true }) }
        } catch let error as DrainError {
            try await stream.send(Peerbuild_Peer_V1_DrainEvent.with { $0.failed = error.description })
        }
        await stream.finish()
    }

    private static func message(_ progress: DrainProgress) -> Peerbuild_Peer_V1_DrainEvent {
        .with {
            switch progress.state {
            case .underWay: $0.underWay = progress.text
            case .complete: $0.complete = progress.text
            case .incomplete: $0.incomplete = progress.text
            }
        }
    }
}
