internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Files
internal import Gossip
internal import Interfaces
internal import Logging
internal import OCI
internal import Scheduler
internal import Snapshots
internal import Solver
internal import Synchronization
internal import Transfer
internal import Worker

/// Replicas of cache mounts that no step has asked for: a first step there waits for no transfer, and writes outlive
/// their node.
///
/// A spare costs builds nothing: an idle node takes it, behind all else on the links, into room that nobody wants.
final class MountSpares: Sendable {
    /// A peer's replica, with the names that steps know its mount by.
    struct Offer: Hashable, Sendable {
        var key: String
        var id: String
        var bytes: Int64
        var holder: PeerID
    }

    /// Nodes that are offered a spare, by rendezvous hashing: all of a small cluster.
    static let nodesMax = 8
    /// Directory and snapshot take at most this part of the room that a node has left.
    static let roomPart: Int64 = 10
    /// Offers that wait for this node to be idle; further ones are left out.
    static let waitingMax = 64
    private static let lookPeriod = Duration.seconds(1)

    private struct State {
        var waiting: [Offer] = []
        var isWorking = false
    }

    private let shelf: CacheMountShelf
    private let isIdle: @Sendable () -> Bool
    private let state = Mutex(State())

    /// `isIdle` tells whether no step runs on this node.
    init(shelf: CacheMountShelf, isIdle: @escaping @Sendable () -> Bool) {
        self.shelf = shelf
        self.isIdle = isIdle
    }

    /// Offers a replica to other nodes, once no step has left it for a while.
    func offer(_ mount: KeptMount, of mounts: ClusterMounts) {
        let (job, key) = ("spare of \(mount.directory.name)", mount.directory.key)
        mounts.jobs.cancel(job)
        mounts.jobs.start(job) {
            guard (try? await Task.sleep(for: mounts.settings.spareDelay)) != nil, let snapshot = mount.facts.snapshot
            else { return }
            let (own, members) = (mounts.dialer.selfID, mounts.dialer.livePeers.map(\.id))
            let ranked = RendezvousHash.ranked(members + [own], for: ClusterMounts.name(of: key))
            let message = MountMessage.replicate(id: mount.facts.id, bytes: snapshot.layer.bytes, isUrgent: false)
            await withDiscardingTaskGroup { group in
                for node in ranked.prefix(Self.nodesMax) where node != own {
                    group.addTask { try? await mounts.peers.request(message, about: key, at: node) }
                }
            }
        }
    }

    /// Takes a peer's offer later; one spare comes at a time.
    func accept(_ offer: Offer, into mounts: ClusterMounts) {
        let begins = state.withLock { state in
            state.waiting.removeAll { $0.key == offer.key && $0.holder == offer.holder }
            if state.waiting.count < Self.waitingMax { state.waiting.append(offer) }
            defer { state.isWorking = true }
            return !state.isWorking
        }
        if begins { mounts.jobs.start { await self.work(mounts) } }
    }

    private func work(_ mounts: ClusterMounts) async {
        while !Task.isCancelled {
            guard isIdle() else {
                try? await Task.sleep(for: Self.lookPeriod)
                continue
            }
            let next = state.withLock { state in
                state.isWorking = !state.waiting.isEmpty
                return state.isWorking ? state.waiting.removeFirst() : nil
            }
            guard let offer = next else { return }
            let (free, bytes) = (
                FileSystem.space(at: mounts.layers.snapshots.root)?.free ?? 0, room(for: offer, mounts)
            )
            guard bytes <= free / Self.roomPart, await !mounts.copies.disk.lacksRoom(for: bytes) else { continue }
            do { try await replicate(offer, mounts) } catch {
                mounts.logger.debug(
                    "a spare of a cache mount did not come", metadata: ["id": "\(offer.id)", "error": "\(error)"])
            }
        }
    }

    /// Merges the replica of a node that leaves, at once.
    ///
    /// - Throws: why this node lacks some of its writes afterwards.
    func keep(_ offer: Offer, _ mounts: ClusterMounts) async throws {
        guard await mounts.copies.disk.makeRoom(forCopyOf: room(for: offer, mounts)) else {
            throw VertexFailure("its disk has no room")
        }
        try await replicate(offer, mounts)
    }

    /// The bytes by which a directory and its snapshot are expected to grow.
    private func room(for offer: Offer, _ mounts: ClusterMounts) -> Int64 {
        2 * max(0, offer.bytes - (mounts.replicas(of: offer.key).compactMap(\.facts.snapshot?.layer.bytes).max() ?? 0))
    }

    private func replicate(_ offer: Offer, _ mounts: ClusterMounts) async throws {
        let key = offer.key
        guard let status = await mounts.peers.find(key, mounts.generation(of: key), at: [offer.holder]).first?.1 else {
            throw VertexFailure("it cannot reach node \(mounts.dialer.name(of: offer.holder))")
        }
        guard mounts.adopt(status.generation, of: key).id == status.generation.id,
            !mounts.status(of: key).vector.covers(status.vector)
        else { return }
        let (directory, giveBack) = try await shelf.borrow(key, mounts.dueReset(of: key))
        defer { giveBack() }
        var update = MountUpdate(mounts.mount(of: directory, id: offer.id), of: mounts)
        update.copies.fetcher = mounts.copies.fetcher.forCopies
        try await update.pull(status.vector, from: offer.holder)
        KeptDirectory(path: directory.path).noteUse(
            "cached mount \(offer.id) from node \(mounts.dialer.name(of: offer.holder))",
            at: UnixTime.seconds)
    }
}

/// Replicates cache mounts at once, for a drain or for the failover of a build, to nodes that stay.
package actor MountGiver {
    /// Nodes that may refuse one mount in a pass.
    private static let takersMax = 4

    private let mounts: ClusterMounts
    /// The node that has confirmed a merge, and the writes that it covers, by the key of the mount.
    private var keepers: [String: (node: PeerID, vector: VersionVector)] = [:]
    /// Mounts of the last pass with writes that no node in service has.
    package private(set) var left = 0
    /// Why a mount was not taken, the last time that happened.
    package private(set) var obstacle: String?

    /// Begins without knowledge of other replicas.
    package init(_ mounts: ClusterMounts) { self.mounts = mounts }

    private var takers: [PeerID] { mounts.dialer.peersInService }

    /// Offers each mount with writes that no keeper has; ends early when the task is cancelled.
    ///
    /// With `ids`, only the mounts with those ids are offered.
    package func pass(only ids: Set<String>? = nil) async {
        let chosen = mounts.all.filter { ids?.contains($0.facts.id) != false }
        for mount in chosen where mounts.isExchanged(mount.facts.id) { await mounts.save(mount) }
        var (lacking, unsaved) = ([(key: String, vector: VersionVector)](), 0)
        for key in Set(chosen.map(\.directory.key)).sorted() {
            let status = mounts.status(of: key)
            let isKept = keepers[key].map { $0.vector.covers(status.vector) && takers.contains($0.node) } ?? false
            if !status.vector.isEmpty, !isKept { lacking.append((key, status.vector)) }
            guard let failure = status.failure else { continue }
            unsaved += 1
            obstacle = "a cache mount cannot be saved: \(failure.reason)"
        }
        left = lacking.count + unsaved
        if left > 0, takers.isEmpty { obstacle = "no other node takes copies" }
        for (key, vector) in lacking where !Task.isCancelled { await give(key, vector) }
    }

    private func give(_ key: String, _ vector: VersionVector) async {
        let replicas = mounts.replicas(of: key).map(\.facts)
        let (id, bytes) = (replicas.first?.id ?? "", replicas.compactMap(\.snapshot?.layer.bytes).max() ?? 0)
        // These nodes are offered spares, so the first one mostly has the writes already.
        for taker in RendezvousHash.ranked(takers, for: ClusterMounts.name(of: key)).prefix(Self.takersMax) {
            do {
                try await mounts.peers.request(.replicate(id: id, bytes: bytes, isUrgent: true), about: key, at: taker)
                keepers[key] = (taker, vector)
                left -= 1
                return
            } catch {
                guard !Task.isCancelled else { return }
                obstacle = "node \(mounts.dialer.name(of: taker)) did not take the cache mount \(id): \(error)"
            }
        }
    }
}
