internal import ClusterModel
internal import Files
internal import Gossip
internal import Logging
internal import OCI
internal import Peers
internal import Ports
internal import Snapshots
internal import Solver
internal import Synchronization
internal import Worker

/// Copies of cache mounts on nodes that do not use them yet: a first step there waits for no fetch, and a version outlives
/// its node.
///
/// A spare costs builds nothing: an idle node takes it, behind all else on the links, into room that nobody wants.
final class MountSpares: Sendable {
    /// A version of a peer, with the names that steps know its mount by.
    struct Spare: Hashable, Sendable {
        var key: String
        var id: String
        var version: MountVersion
    }

    /// Directory and version take at most this part of the room that a node has left.
    static let roomPart: Int64 = 10
    /// Mounts whose spares wait for this node to be idle; further ones are left out.
    static let waitingMax = 64
    /// A directory that a step has left within this time stays: the step's build may come back to it.
    static let restTime = Duration.seconds(600)
    private static let lookPeriod = Duration.seconds(1)

    private struct State {
        var waiting: [(spare: Spare, holder: PeerID)] = []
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

    /// Offers a directory's version to the nodes that are asked for its mount, once no step has left it for a while.
    func offer(_ mount: KeptMount, of mounts: ClusterMounts) {
        let job = "spare of \(mount.directory.name)"
        mounts.jobs.cancel(job)
        mounts.jobs.start(job) {
            guard (try? await Task.sleep(for: mounts.settings.spareDelay)) != nil,
                let version = mount.facts.state.version
            else { return }
            let own = mounts.dialer.selfID
            let asked = MountRegister.asked(for: mount.name, among: mounts.dialer.livePeers.map(\.id) + [own])
            let spare = Spare(key: mount.directory.key, id: mount.facts.id, version: version)
            await mounts.peers.send(.spare(spare), about: mount.name, to: asked.filter { $0 != own })
        }
    }

    /// Takes a peer's offer later, unless another one for the mount follows; one spare comes at a time.
    func accept(_ spare: Spare, from holder: PeerID, into mounts: ClusterMounts) {
        guard wants(spare, mounts) else { return }
        let begins = state.withLock { state in
            state.waiting.removeAll { $0.spare.key == spare.key }
            if state.waiting.count < Self.waitingMax { state.waiting.append((spare, holder)) }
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
            guard let (spare, holder) = next else { return }
            do { try await take(spare, from: holder, mounts) } catch {
                mounts.logger.debug(
                    "a spare of a cache mount did not come", metadata: ["id": "\(spare.id)", "error": "\(error)"])
            }
            await mounts.tidyAside()
        }
    }

    private func wants(_ spare: Spare, _ mounts: ClusterMounts) -> Bool {
        mounts.settings.isShared(spare.id)
            && mounts.all.filter { $0.directory.key == spare.key }.map(\.facts).allSatisfy { facts in
                facts.state.takesSpare(spare.version) && facts.left.map { $0 + Self.restTime < .now } ?? true
            }
    }

    private func take(_ spare: Spare, from holder: PeerID, _ mounts: ClusterMounts) async throws {
        let (copies, layer) = (mounts.copies, spare.version.layer)
        let free = DiskKeeper.space(at: copies.fetcher.snapshots.root)?.free ?? 0
        guard wants(spare, mounts), 2 * layer.bytes <= free / Self.roomPart,
            await !copies.disk.lacksRoom(for: 2 * layer.bytes)
        else { return }
        try await install(spare, from: holder, mounts) { _ in wants(spare, mounts) }
    }

    /// Takes the version of a node that leaves, at once, unless this node has it or a newer one.
    ///
    /// - Throws: why this node has neither afterwards.
    func keep(_ spare: Spare, from holder: PeerID, _ mounts: ClusterMounts) async throws {
        let (name, stamp) = (MountPeers.name(of: spare.key), spare.version.stamp)
        var isKept: Bool { mounts.offers(of: name).contains { !stamp.isNewer(than: $0.version.stamp) } }
        guard mounts.settings.isShared(spare.id) else { throw VertexFailure("--local-cache-mount names the mount") }
        guard !isKept else { return }
        guard await mounts.copies.disk.makeRoom(forCopyOf: 2 * spare.version.layer.bytes) else {
            throw VertexFailure("its disk has no room")
        }
        try await install(spare, from: holder, mounts) { state in
            state.isIdle && state.isBetter(stamp, for: MountState.Step(build: 0, isLocked: true))
        }
        await mounts.peers.tell(mounts.offers(of: name).first?.version, of: name)
        await mounts.tidyAside()
        guard isKept else { throw VertexFailure("a step uses the mount there") }
    }

    /// Fetches a version, and makes a directory of it if that `isWanted` then.
    private func install(
        _ spare: Spare, from holder: PeerID, _ mounts: ClusterMounts, isWanted: (MountState) -> Bool
    ) async throws {
        let (copies, layer) = (mounts.copies, spare.version.layer)
        let held = HeldLayers(copies.fetcher.snapshots)
        defer {
            held.release()
            if !mounts.versions.values.contains(layer.id) { copies.layers.discard(layer.id) }
        }
        let previous = mounts.offers(of: MountPeers.name(of: spare.key)).first?.version.layer.id
        // Not in the mount's turn: no step waits for a slow fetch.
        let isVerified = try await copies.bring(
            layer, from: [holder], after: previous, by: copies.fetcher.forCopies, in: held)
        guard let (directory, giveBack) = shelf.borrow(spare.key) else { return }
        defer { giveBack() }
        let mount = mounts.mount(of: directory)
        try await mount.inTurn {
            guard isWanted(mount.facts.state) else { return }
            mount.change { $0.id = spare.id }
            try await copies.restore(spare.version, into: mount, verifies: !isVerified)
            KeptDirectory(path: directory.path).noteUse(
                "cached mount \(spare.id) from node \(mounts.dialer.name(of: holder))",
                at: UnixTime.now() / 1_000_000_000)
            mounts.boundDigests(keeping: mount)
        }
    }
}
