internal import Cluster
internal import ClusterCache
package import ClusterModel
internal import Interfaces
internal import OCI
internal import Solver
internal import Tasks
internal import Transfer

/// The answers to other nodes.
extension ClusterMounts {
    /// Serves one stream of the service `mounts`; `isDraining` tells whether this node may leave.
    package func serve(_ stream: any PeerStream, from peer: PeerID, isDraining: () -> Bool) async throws {
        let request = try await withTimeout(MountPeers.idleTimeout) { try await MountPeers.receive(on: stream) }
        guard let bytes = request ?? nil else { throw PeerCallError.ended }
        let (key, message) = try MountMessage.decode(bytes)
        var refusal = ""
        switch message {
        case .find(let generation):
            adopt(generation, of: key)
            if replicas(of: key).contains(where: \.facts.hasUnsavedWrites) {
                try await working(on: stream, about: key) {
                    for mount in self.replicas(of: key) { await self.save(mount) }
                }
            }
            try await stream.send(MountMessage.status(status(of: key)).encoded(about: key))
            return await stream.finish()
        case .open(let generation, let vector):
            let held = LayerPins(layers.snapshots)
            defer {
                held.release()
                jobs.start { await self.tidyAside() }
            }
            let found = snapshot(of: key, generation: generation, beyond: vector, pinnedIn: held)
            try await stream.send(MountMessage.snapshot(found).encoded(about: key))
            _ = try? await withTimeout(MountPeers.workTimeout) { try await MountPeers.receive(on: stream) }
            return await stream.finish()
        case .verify(let layer):
            try await working(on: stream, about: key) {
                for mount in self.replicas(of: key) where mount.facts.snapshot?.layer.id == layer {
                    try? await mount.inTurn { await self.verifySnapshot(of: mount) }
                    await self.save(mount)
                }
            }
        case .replicate(let id, let bytes, let isUrgent):
            let offer = MountSpares.Offer(key: key, id: id, bytes: bytes, holder: peer)
            if !settings.isShared(id) {
                refusal = "--local-cache-mount names the mount"
            } else if !isUrgent {
                spares.accept(offer, into: self)
            } else if !isDraining() {
                do { try await working(on: stream, about: key) { try await self.spares.keep(offer, self) } } catch {
                    refusal = "\(error)"
                }
            }
            // After the writes are here: a drain that begins later finds them, and passes them on.
            if isDraining() { refusal = "it is draining" }
        case .status, .snapshot, .done, .working: throw PeerCallError.malformed("an answer instead of a request")
        }
        try await stream.send(MountMessage.done(refusal: refusal).encoded(about: key))
        await stream.finish()
    }

    /// Runs `work` as a job, which outlives the request, and tells the requester meanwhile that this node is alive.
    private func working(
        on stream: any PeerStream, about key: String, _ work: @escaping @Sendable () async throws -> Void
    ) async throws {
        let end = Promise<Bool>()
        jobs.start {
            do {
                try await work()
                end.fulfil(true)
            } catch { end.fail(error) }
        }
        while try await withTimeout(MountPeers.idleTimeout / 10, { try await end.value }) == nil {
            try await stream.send(MountMessage.working.encoded(about: key))
        }
    }
}
