internal import Cluster
internal import ClusterCache
package import ClusterModel
internal import Files
internal import Gossip
internal import Logging
internal import Scheduler
internal import Snapshots
internal import Solver
internal import Synchronization
internal import Tasks
internal import Transfer
internal import Worker

/// Replicates cache mounts before any step needs them, so that a first step needs no transfer and writes survive their
/// node.
///
/// A warm replica costs builds nothing: an idle node fetches it at the lowest priority, and only into unused space.
extension ClusterMounts {
    /// A peer's offer of a replica, with the key and id of its mount.
    struct Offer: Hashable, Sendable {
        var key: String
        var id: String
        var scope: CacheScope
        var bytes: Int64
        var holder: PeerID
    }

    /// The number of nodes that are offered a warm replica, by rendezvous hashing.
    ///
    /// Usually they are the mount's arbiters, so that a search needs no further call.
    private static let nodesMax = MountArbiters.count
    /// The directory and its snapshot may take at most the free space divided by this.
    private static let freeSpaceDivisor: Int64 = 10
    /// The maximum number of offers that wait for this node to be idle; further ones are dropped.
    private static let waitingMax = 64
    private static let pollInterval = Duration.seconds(1)

    /// The offers that wait for this node to be idle.
    struct OfferQueue {
        var waiting: [Offer] = []
        var isWorking = false
    }

    /// Saves a replica and offers it to other nodes, after no step has written to it for a while.
    func offerWarmReplicas(of mount: TrackedMount) {
        let (job, key) = ("warm replica of \(mount.directory.name)", mount.directory.key)
        jobs.cancel(job)
        jobs.start(job) { [self] in
            guard (try? await Task.sleep(for: settings.warmReplicaDelay)) != nil, !mount.state.isRemoved else { return }
            await save(mount)
            guard !Task.isCancelled, let snapshot = mount.state.snapshot else { return }
            let (own, name) = (dialer.selfID, Self.name(of: key))
            let placement = dialer.replicaPlacement(among: dialer.peersPreferringService + [own])
            // All writers choose the same nodes. Each adds its first target in another zone.
            let warm = Set(
                placement.targets(for: name, apartFrom: [], limit: Self.nodesMax)
                    + placement.targets(for: name, apartFrom: [own]).prefix(1))
            let message = MountMessage.replicate(
                id: mount.state.id, scope: mount.state.scope, bytes: snapshot.layer.bytes, isUrgent: false)
            await withDiscardingTaskGroup { group in
                for node in warm.sorted() where node != own {
                    group.addTask { try? await self.peers.request(message, about: key, at: node) }
                }
            }
        }
    }

    /// Queues a peer's offer.
    ///
    /// Warm replicas are fetched one at a time.
    func accept(_ offer: Offer) {
        let begins = offers.withLock { state in
            state.waiting.removeAll { $0.key == offer.key && $0.holder == offer.holder }
            if state.waiting.count < Self.waitingMax { state.waiting.append(offer) }
            defer { state.isWorking = true }
            return !state.isWorking
        }
        if begins { jobs.start { await self.fetchWarmReplicas() } }
    }

    private func fetchWarmReplicas() async {
        while !Task.isCancelled {
            guard isIdle() else {
                try? await Task.sleep(for: Self.pollInterval)
                continue
            }
            let next = offers.withLock { state in
                state.isWorking = !state.waiting.isEmpty
                return state.isWorking ? state.waiting.removeFirst() : nil
            }
            guard let offer = next else { return }
            let (free, bytes) = (FileSystem.space(at: layers.snapshots.root)?.free ?? 0, expectedGrowth(for: offer))
            guard bytes <= free / Self.freeSpaceDivisor, await !snapshotter.disk.needsSpace(for: bytes) else {
                continue
            }
            do { try await replicate(offer, isUrgent: false) } catch {
                logger.debug(
                    "cannot fetch a warm replica of a cache mount",
                    metadata: ["id": "\(offer.id)", "error": "\(error)"])
            }
            await review(offer.key)
        }
    }

    /// Merges the replica of a leaving node at once, and registers this node as a holder.
    ///
    /// - Throws: the reason why this node still lacks some of its writes.
    func keep(_ offer: Offer) async throws {
        guard await snapshotter.disk.reclaimSpace(forReplicaOf: expectedGrowth(for: offer)) else {
            throw VertexFailure("it is out of disk space")
        }
        try await replicate(offer, isUrgent: true)
        await review(offer.key)
    }

    /// Returns the number of bytes by which a directory and its snapshot are expected to grow.
    private func expectedGrowth(for offer: Offer) -> Int64 {
        2 * max(0, offer.bytes - (replicas(of: offer.key).compactMap(\.state.snapshot?.layer.bytes).max() ?? 0))
    }

    private func replicate(_ offer: Offer, isUrgent: Bool) async throws {
        let key = offer.key
        guard let status = await peers.find(key, generation(of: key), at: offer.holder) else {
            throw VertexFailure("it cannot reach node \(dialer.name(of: offer.holder))")
        }
        guard adopt(status.generation, of: key).id == status.generation.id,
            !self.status(of: key).vector.covers(status.vector)
        else { return }
        let (directory, release) = try await shelf.lease(key, pendingReset(of: key), for: self)
        defer { release() }
        var update = MountSync(mount(of: directory, id: offer.id, in: offer.scope), of: self)
        (update.snapshotter.fetcher, update.waits) = (snapshotter.fetcher.forReplication, isUrgent)
        try await update.pull(status.vector, from: offer.holder)
        directory.metadata.recordUse(
            "cached mount \(offer.id) from node \(dialer.name(of: offer.holder))",
            at: UnixTime.seconds)
    }
}

/// Replicates cache mounts at once to nodes in service, for a drain or the failover of a build.
package actor MountReplicator {
    /// The maximum number of nodes that are offered one mount in a pass in other zones, and again in this one.
    private static let targetsMax = 4

    private let mounts: ClusterMounts
    /// The node that has confirmed a merge, and the writes that it covers, by mount key.
    private var confirmed: [String: (node: PeerID, vector: VersionVector)] = [:]
    /// The number of mounts in the last pass with writes that no node in service has.
    package private(set) var remaining = 0
    /// The reason for the most recent refusal or failure.
    package private(set) var lastError: String?

    package init(_ mounts: ClusterMounts) { self.mounts = mounts }

    private var targets: [PeerID] { mounts.dialer.peersInService }

    /// Offers each mount with unreplicated writes; ends early if the task is cancelled.
    ///
    /// With `ids`, only the mounts with those ids in each scope are offered.
    package func runPass(only ids: [CacheScope: Set<String>]? = nil) async {
        let chosen = mounts.all.filter { ids?[$0.state.scope, default: []].contains($0.state.id) != false }
        for mount in chosen where mounts.isExchanged(mount.state.id) { await mounts.save(mount) }
        var (unreplicated, unsaved) = ([(key: String, vector: VersionVector)](), 0)
        for key in Set(chosen.map(\.directory.key)).sorted() {
            let status = mounts.status(of: key)
            let isKept = confirmed[key].map { $0.vector.covers(status.vector) && targets.contains($0.node) } ?? false
            if !status.vector.isEmpty, !isKept { unreplicated.append((key, status.vector)) }
            guard let failure = status.failure else { continue }
            unsaved += 1
            lastError = "a cache mount cannot be saved: \(failure.reason)"
        }
        remaining = unreplicated.count + unsaved
        if remaining > 0, targets.isEmpty { lastError = "no other node accepts replicas" }
        // A drain offers all mounts, and this node's zone will keep no replica.
        let holders = ids == nil ? [] : [mounts.dialer.selfID]
        for (key, vector) in unreplicated where !Task.isCancelled { await replicate(key, vector, apartFrom: holders) }
    }

    private func replicate(_ key: String, _ vector: VersionVector, apartFrom holders: [PeerID]) async {
        let replicas = mounts.replicas(of: key).map(\.state)
        let (id, bytes) = (replicas.first?.id ?? "", replicas.compactMap(\.snapshot?.layer.bytes).max() ?? 0)
        let scope = replicas.first?.scope ?? .root
        let targets = mounts.dialer.replicaPlacement.targets(
            for: ClusterMounts.name(of: key), apartFrom: holders, limit: Self.targetsMax)
        let offer = MountMessage.replicate(id: id, scope: scope, bytes: bytes, isUrgent: true)
        // These nodes are offered warm replicas, so the first one usually has the writes already.
        for target in targets {
            do {
                try await mounts.peers.request(offer, about: key, at: target)
                confirmed[key] = (target, vector)
                remaining -= 1
                return
            } catch {
                guard !Task.isCancelled else { return }
                lastError = "node \(mounts.dialer.name(of: target)) did not accept the cache mount \(id): \(error)"
            }
        }
    }
}
