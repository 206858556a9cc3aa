internal import ClusterModel
internal import Gossip
internal import OCI
internal import Cluster
internal import Solver
internal import Tasks

/// The calls of the peer service `mounts`.
struct MountPeers: Sendable {
    /// How long a member may send nothing; one that membership declares dead is given up at once.
    static let idleTimeout = Duration.seconds(30)
    /// How long a node may work on an answer: a snapshot or a merge of the largest mount on a slow disk.
    static let workTimeout = Duration.seconds(1_800)
    /// Tries of a call whose link breaks, or of a merge whose transfer fails.
    static let attemptsMax = 3
    /// How often waits look at their condition; also the pause before a retry.
    static let pollPeriod = Duration.milliseconds(200)

    let dialer: any PeerDialer

    /// The status of a mount at each of `peers`; nil for those that did not answer.
    func find(_ key: String, _ generation: MountGeneration, at peers: [PeerID]) async -> [(PeerID, MountStatus?)] {
        await withTaskGroup(of: (PeerID, MountStatus?).self) { group in
            for peer in peers {
                group.addTask {
                    guard
                        case .status(let status) = try? await call(
                            .find(generation), about: key, at: peer, then: { $0 })
                    else { return (peer, nil) }
                    return (peer, status)
                }
            }
            return await group.reduce(into: [(PeerID, MountStatus?)]()) { $0.append($1) }
        }
    }

    /// Sends a request that `done` answers.
    ///
    /// - Throws: the peer's refusal, or the failure of the call.
    func request(_ message: MountMessage, about key: String, at peer: PeerID) async throws {
        guard case .done(let refusal) = try await call(message, about: key, at: peer, then: { $0 }) else {
            throw PeerCallError.malformed("an answer to another request")
        }
        guard refusal.isEmpty else { throw VertexFailure(refusal) }
    }

    /// Sends a request and runs `body` with the answer while the stream stays open.
    func call<Value>(
        _ message: MountMessage, about key: String, at peer: PeerID, then body: (MountMessage) async throws -> Value
    ) async throws -> Value {
        var attempt = 1
        while true {
            let (stream, answer): (any PeerStream, MountMessage)
            do { (stream, answer) = try await ask(message.encoded(about: key), at: peer) } catch {
                if case PeerCallError.timedOut = error { throw error }
                guard attempt < Self.attemptsMax, dialer.isLive(peer) else { throw error }
                attempt += 1
                try await Task.sleep(for: Self.pollPeriod)
                continue
            }
            defer { stream.reset() }
            return try await body(answer)
        }
    }

    private func ask(_ request: [UInt8], at peer: PeerID) async throws -> (any PeerStream, MountMessage) {
        let stream = try await whileLive(peer) { try await dialer.open(.mounts, to: peer) }
        do {
            try await stream.send(request)
            let end = ContinuousClock.now + Self.workTimeout
            while ContinuousClock.now < end {
                guard let bytes = try await whileLive(peer, { try await Self.receive(on: stream) }) else {
                    throw PeerCallError.ended
                }
                let answer = try MountMessage.decode(bytes).message
                if answer != .working { return (stream, answer) }
            }
            throw PeerCallError.timedOut(.mounts, peer)
        } catch {
            stream.reset()
            throw error
        }
    }

    /// Runs `work` for at most `idleTimeout`, and only as long as the peer is a live member.
    private func whileLive<Value: Sendable>(
        _ peer: PeerID, _ work: @escaping @Sendable () async throws -> Value
    ) async throws -> Value {
        try await withThrowingTaskGroup(of: Value.self) { group in
            defer { group.cancelAll() }
            group.addTask { try await work() }
            group.addTask {
                let end = ContinuousClock.now + Self.idleTimeout
                repeat {
                    try await Task.sleep(for: Self.pollPeriod)
                } while ContinuousClock.now < end && dialer.isLive(peer)
                throw PeerCallError.timedOut(.mounts, peer)
            }
            guard let value = try await group.next() else { throw CancellationError() }
            return value
        }
    }

    /// The next message of a stream, which a cancellation resets.
    static func receive(on stream: any PeerStream) async throws -> [UInt8]? {
        try await withTaskCancellationHandler {
            try await stream.receive()
        } onCancel: {
            stream.reset()
        }
    }
}
