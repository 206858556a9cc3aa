internal import ClusterModel
internal import Gossip
internal import OCI
internal import Peers
internal import Solver
internal import Synchronization
internal import Tasks

/// Asks other nodes for versions of cache mounts, and tells them of those here: the shell of `MountRegister`.
final class MountPeers: Sendable {
    /// A node that says nothing for so long is left out: versions are only advice.
    static let silenceLimit = Duration.seconds(2)
    /// How long a step waits for a node that says that it is making a version.
    static let commitLimit = Duration.seconds(30)

    private let dialer: any PeerDialer
    private let register = Mutex(MountRegister())

    init(dialer: any PeerDialer) { self.dialer = dialer }

    /// The name of a mount in the cluster.
    ///
    /// Nodes of different architectures share nothing: package managers keep compiled code under the same paths.
    static func name(of key: String) -> Digest {
        Digest.of(Array("cache mount \(Platform.host.architecture) \(key)".utf8))
    }

    /// The versions that other nodes have told this one of.
    func heard(of mount: Digest) -> [MountOffer] { register.withLock { $0.offers(of: mount) } }

    func note(_ version: MountVersion?, of mount: Digest, at holder: PeerID) {
        register.withLock { $0.note(version, of: mount, at: holder) }
    }

    /// The versions of other nodes, and the nodes that did not answer in time.
    func find(_ mount: Digest) async -> (offers: [MountOffer], silent: [PeerID]) {
        let (own, live) = (dialer.selfID, dialer.livePeers.map(\.id))
        let asked = MountRegister.asked(for: mount, among: live + [own]).filter { $0 != own }
        var answers = [(from: own, offers: heard(of: mount))]
        var silent: [PeerID] = []
        await withTaskGroup(of: (PeerID, [MountOffer]?).self) { group in
            for peer in asked { group.addTask { (peer, await self.offers(of: mount, at: peer)) } }
            for await (peer, offers) in group {
                if let offers { answers.append((peer, offers)) } else { silent.append(peer) }
            }
        }
        return (MountRegister.trusted(answers, asked: Set(asked), live: Set(live)), silent.sorted())
    }

    /// Nil when the peer is too late; one that refuses, as older nodes do, has no version.
    private func offers(of mount: Digest, at peer: PeerID) async -> [MountOffer]? {
        do {
            guard let stream = try await open(.find, about: mount, to: peer) else { return nil }
            defer { stream.reset() }
            let end = ContinuousClock.now + Self.commitLimit
            while ContinuousClock.now < end, let bytes = try await Self.next(on: stream) {
                if case .offers(let offers) = try MountMessage.decode(bytes).message { return offers }
            }
            return nil
        } catch {
            return []
        }
    }

    /// Tells the nodes that are asked for a mount of the version here, unless this node is asked itself.
    func tell(_ version: MountVersion?, of mount: Digest) async {
        let asked = MountRegister.asked(for: mount, among: dialer.livePeers.map(\.id) + [dialer.selfID])
        if !asked.contains(dialer.selfID) { await send(.tell(version), about: mount, to: asked) }
    }

    /// Sends a message that has no answer; returns when the peers have read it, or are late.
    func send(_ message: MountMessage, about mount: Digest, to peers: [PeerID]) async {
        await withTaskGroup(of: Void.self) { group in
            for peer in peers {
                group.addTask {
                    guard let stream = try? await self.open(message, about: mount, to: peer) else { return }
                    _ = try? await Self.next(on: stream)
                    stream.reset()
                }
            }
        }
    }

    /// Nil when the time is over.
    func open(_ message: MountMessage, about mount: Digest, to peer: PeerID) async throws -> (any PeerStream)? {
        try await withTimeLimit(Self.silenceLimit) { [dialer] in
            let stream = try await dialer.open(.mounts, to: peer)
            do { try await stream.send(message.encoded(about: mount)) } catch {
                stream.reset()
                throw error
            }
            await stream.finish()
            return stream
        }
    }

    /// The next message; nil when the time is over.
    static func next(on stream: any PeerStream) async throws -> [UInt8]? {
        try await withTimeLimit(silenceLimit) {
            let bytes = try await withTaskCancellationHandler {
                try await stream.receive()
            } onCancel: {
                stream.reset()
            }
            guard let bytes else { throw PeerCallError.ended }
            return bytes
        }
    }
}
