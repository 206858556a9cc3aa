package import ClusterModel
internal import OCI
internal import Peers
internal import Solver

/// The answers to other nodes.
extension ClusterMounts {
    /// How often an answer that waits for a version looks whether it is there.
    private static let lookPeriod = Duration.milliseconds(10)
    /// Looks between two signs of life: several of those fit in `MountPeers.silenceLimit`.
    private static let looksPerSign = 25

    /// Serves one stream of the service `mounts`; `isDraining` tells whether this node may leave.
    package func serve(_ stream: any PeerStream, from peer: PeerID, isDraining: () -> Bool) async throws {
        guard let bytes = try await MountPeers.next(on: stream) else { throw PeerCallError.ended }
        let (name, message) = try MountMessage.decode(bytes)
        switch message {
        case .find:
            try await awaitVersions(of: name, on: stream)
            try await stream.send(MountMessage.offers(offers(of: name) + peers.heard(of: name)).encoded(about: name))
        case .tell(let version): peers.note(version, of: name, at: peer)
        case .doubt(let layer): jobs.start { await self.check(layer) }
        case .spare(let spare):
            // A node of another architecture has another name for it.
            if MountPeers.name(of: spare.key) == name { spares.accept(spare, from: peer, into: self) }
        case .keep(let spare):
            var refusal = MountPeers.name(of: spare.key) == name ? "" : "it has another architecture"
            if refusal.isEmpty, !isDraining() {
                do { try await spares.keep(spare, from: peer, self) } catch { refusal = "\(error)" }
            }
            // After the version is here: a drain that begins later finds it, and gives it on.
            if isDraining() { refusal = "it is draining" }
            try await stream.send(MountMessage.kept(refusal: refusal).encoded(about: name))
        case .committing, .offers, .kept: throw PeerCallError.malformed("an answer instead of a question")
        }
        await stream.finish()
    }

    /// Waits until the steps that have ended here have their version, also those of a time when this node was alone.
    ///
    /// It does not wait for the mount's turn: a step may have that, and wait for the very node that asks.
    private func awaitVersions(of name: Digest, on stream: any PeerStream) async throws {
        let due = all.filter { $0.name == name && isCommitDue($0) }.map { ($0, $0.facts.state.stamp) }
        for (mount, _) in due { jobs.start { await self.settle(mount) } }
        let end = ContinuousClock.now + MountPeers.commitLimit
        var looks = 0
        while ContinuousClock.now < end, due.contains(where: { isCommitDue($0) && $0.facts.state.stamp == $1 }) {
            if looks % Self.looksPerSign == 0 { try await stream.send(MountMessage.committing.encoded(about: name)) }
            looks += 1
            try await Task.sleep(for: Self.lookPeriod)
        }
    }
}
