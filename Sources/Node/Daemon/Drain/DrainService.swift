internal import Cluster
internal import ClusterModel
internal import Gossip
internal import Interfaces
internal import SwiftProtobuf
internal import Tasks

/// The client and server sides of the drain service, which lets a client of one node cordon or drain any member.
struct DrainService: Sendable {
    /// An operation on a member.
    enum Action: Sendable {
        case cordon(Bool)
        /// Without a timeout, the member's own applies.
        case drain(within: Duration?)
    }

    /// A draining node sends progress every second.
    static let idleTimeout = Duration.seconds(30)

    let cluster: ClusterShell
    let own: NodeDrain

    /// Performs the action on the member with that name or ID, or on this node if `name` is nil.
    ///
    /// - Throws: `NodeError.unknownMember`, `DrainError`, `CancellationError`, or the error of `onProgress`.
    func request(_ name: String?, _ action: Action, onProgress: @escaping NodeDrain.Listener) async throws {
        guard let name, name != "\(cluster.selfID)", name != cluster.name(of: cluster.selfID) else {
            return try await perform(action, onProgress)
        }
        let members = cluster.upPeers.filter { $0.name == name || "\($0.id)" == name }
        guard let member = members.first else { throw NodeError.unknownMember(name) }
        guard members.count == 1 else { throw DrainError.ambiguous(name, ids: members.map(\.id)) }
        let stream = try await Self.awaiting(from: member) { try await cluster.open(.drain, to: member.id) }
        defer { stream.reset() }
        try await Self.awaiting(from: member) { try await stream.send(Self.message(action)) }
        while true {
            let event = try await Self.awaiting(from: member) {
                try await stream.receive(Peerbuild_Peer_V1_DrainEvent.self)
            }
            switch event.event {
            case .underWay(let text): try await onProgress(DrainProgress(.underWay, text))
            case .complete(let text): return try await onProgress(DrainProgress(.complete, text))
            case .incomplete(let text): return try await onProgress(DrainProgress(.incomplete, text))
            case .failed(let reason): throw DrainError.refused(reason)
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
            throw DrainError.unanswered(member.name, cause: "\(error)")
        }
    }

    private static func message(_ action: Action) -> Peerbuild_Peer_V1_DrainRequest {
        .with {
            switch action {
            case .cordon(let isCordoned): $0.cordon = isCordoned
            case .drain(let timeout):
                if let timeout { $0.timeoutMilliseconds = UInt32(clamping: timeout.nanoseconds / 1_000_000) }
            }
        }
    }

    private func perform(_ action: Action, _ onProgress: NodeDrain.Listener) async throws {
        switch action {
        case .cordon(let isCordoned): try await own.setCordoned(isCordoned)
        case .drain(let timeout): try await own.run(within: timeout, onProgress: onProgress)
        }
    }

    /// Serves a peer's request.
    ///
    /// A drain ends as soon as its progress cannot be sent.
    func serve(_ stream: any PeerStream) async throws {
        let request = try await stream.receive(Peerbuild_Peer_V1_DrainRequest.self, timeout: Self.idleTimeout)
        let timeout = request.hasTimeoutMilliseconds ? Duration.milliseconds(request.timeoutMilliseconds) : nil
        do {
            try await perform(request.hasCordon ? .cordon(request.cordon) : .drain(within: timeout)) { progress in
                try await stream.send(Self.message(progress))
            }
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
