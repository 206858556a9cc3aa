internal import ClusterModel
internal import Gossip
internal import Cluster
internal import Interfaces
internal import SwiftProtobuf
internal import Tasks

/// Both sides of "drain": a client of one node takes any member out of service, and back.
struct DrainService: Sendable {
    /// What is asked of a member.
    enum Wish: Sendable {
        case cordon(Bool)
        /// Without a limit the member's own counts.
        case drain(within: Duration?)
    }

    /// A draining node says something each second.
    static let silenceLimit = Duration.seconds(30)

    let cluster: ClusterShell
    let own: NodeDrain

    /// Has the member of that name or id do it, or without a name this node, and tells the news of a drain.
    ///
    /// - Throws: `NodeError.unknownMember`, `DrainError`, `CancellationError`, and the errors of `tell`.
    func ask(_ name: String?, _ wish: Wish, tell: @escaping NodeDrain.Listener) async throws {
        guard let name, name != "\(cluster.selfID)", name != cluster.name(of: cluster.selfID) else {
            return try await carryOut(wish, tell)
        }
        let members = cluster.upPeers.filter { $0.name == name || "\($0.id)" == name }
        guard let member = members.first else { throw NodeError.unknownMember(name) }
        guard members.count == 1 else { throw DrainError.ambiguous(name, ids: members.map(\.id)) }
        let stream = try await Self.heard(from: member) { try await cluster.open(.drain, to: member.id) }
        defer { stream.reset() }
        try await Self.heard(from: member) { try await stream.send(Self.message(wish)) }
        while true {
            let event = try await Self.heard(from: member) {
                try await stream.receive(Peerbuild_Peer_V1_DrainEvent.self)
            }
            switch event.event {
            case .underWay(let text): try await tell(DrainProgress(.underWay, text))
            case .complete(let text): return try await tell(DrainProgress(.complete, text))
            case .incomplete(let text): return try await tell(DrainProgress(.incomplete, text))
            case .failed(let reason): throw DrainError.refused(reason)
            case .done: return
            case nil: continue
            }
        }
    }

    private static func heard<Value: Sendable>(
        from member: Member, _ body: @escaping @Sendable () async throws -> Value
    ) async throws -> Value {
        do {
            let silence = PeerCallError.timedOut(.drain, member.id)
            return try await withTimeout(silenceLimit, orThrow: silence, body)
        } catch {
            try Task.checkCancellation()
            throw DrainError.unanswered(member.name, cause: "\(error)")
        }
    }

    private static func message(_ wish: Wish) -> Peerbuild_Peer_V1_DrainRequest {
        .with {
            switch wish {
            case .cordon(let isCordoned): $0.cordon = isCordoned
            case .drain(let limit):
                if let limit { $0.timeoutMilliseconds = UInt32(clamping: limit.nanoseconds / 1_000_000) }
            }
        }
    }

    private func carryOut(_ wish: Wish, _ tell: NodeDrain.Listener) async throws {
        switch wish {
        case .cordon(let isCordoned): try await own.setCordoned(isCordoned)
        case .drain(let limit): try await own.run(within: limit, tell: tell)
        }
    }

    /// Does what the peer asks; a drain ends with the first news that cannot be sent.
    func serve(_ stream: any PeerStream) async throws {
        let request = try await stream.receive(Peerbuild_Peer_V1_DrainRequest.self, timeout: Self.silenceLimit)
        let limit = request.hasTimeoutMilliseconds ? Duration.milliseconds(request.timeoutMilliseconds) : nil
        do {
            try await carryOut(request.hasCordon ? .cordon(request.cordon) : .drain(within: limit)) { news in
                try await stream.send(Self.message(news))
            }
            if request.hasCordon { try await stream.send(Peerbuild_Peer_V1_DrainEvent.with { $0.done = true }) }
        } catch let error as DrainError {
            try await stream.send(Peerbuild_Peer_V1_DrainEvent.with { $0.failed = error.description })
        }
        await stream.finish()
    }

    private static func message(_ news: DrainProgress) -> Peerbuild_Peer_V1_DrainEvent {
        .with {
            switch news.state {
            case .underWay: $0.underWay = news.text
            case .complete: $0.complete = news.text
            case .incomplete: $0.incomplete = news.text
            }
        }
    }
}
