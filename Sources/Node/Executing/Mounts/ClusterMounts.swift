internal import CacheMap
internal import ClusterModel
internal import Gossip
internal import Logging
package import OCI
internal import Peers
package import Ports
internal import Snapshots
internal import Solver
internal import Synchronization
internal import Tasks
package import Worker

/// The cache mounts of the cluster as this node has them: the shell of `MountState`.
///
/// Steps use plain directories. Between steps a directory is copied into a layer, its version, which other nodes pull like
/// any layer. No trouble with a version fails a step: it runs with the directory that is there.
package final class ClusterMounts: CacheMountKeeper {
    /// After a directory has given no version, so much time passes before it is read again.
    static let refusalTime = Duration.seconds(300)
    /// Files whose digests stay in memory, of all mounts together; beyond it the other mounts are read anew.
    static let digestsMax = 2 * MountVersion.entriesMax

    let settings: MountSettings
    let dialer: any PeerDialer
    let peers: MountPeers
    let copies: MountCopies
    let spares: MountSpares
    let jobs: Jobs
    let logger: Logger
    private let claims: Claims
    private let layers: VersionLayers
    private let kept: Mutex<[CacheMountDirectory: KeptMount]>

    init(
        _ shelf: CacheMountShelf, _ settings: MountSettings, fetcher: LayerFetcher, disk: DiskKeeper,
        slots: Slots, claims: Claims, jobs: Jobs, logger: Logger
    ) {
        self.settings = settings
        self.claims = claims
        self.jobs = jobs
        self.logger = logger
        dialer = claims.dialer
        peers = MountPeers(dialer: dialer)
        let layers = VersionLayers(fetcher.snapshots)
        self.layers = layers
        copies = MountCopies(fetcher: fetcher, disk: disk, layers: layers, bytesMax: settings.bytesMax)
        spares = MountSpares(shelf: shelf) { slots.current.running == 0 }
        let mounts = shelf.directories.map { KeptMount($0, layers: layers) }
        for mount in mounts where !settings.isShared(mount.facts.id) { mount.change { $0.state.dropVersion() } }
        kept = Mutex(Dictionary(uniqueKeysWithValues: zip(shelf.directories, mounts)))
    }

    /// The layer of each directory's version, by the directory's name: it counts and goes with the directory.
    package var versions: [String: Digest] {
        all.reduce(into: [:]) { $0[$1.directory.name] = $1.facts.state.version?.layer.id }
    }

    var all: [KeptMount] { kept.withLock { Array($0.values) } }

    /// The state of a directory that the caller has leased.
    func mount(of directory: CacheMountDirectory) -> KeptMount {
        kept.withLock { kept in
            let mount = kept[directory] ?? KeptMount(directory, layers: layers)
            kept[directory] = mount
            return mount
        }
    }

    /// Whether the mount is exchanged with other nodes now.
    func isExchanged(_ id: String) -> Bool { settings.isShared(id) && !dialer.livePeers.isEmpty }

    /// The versions of a mount that this node has.
    func offers(of name: Digest) -> [MountOffer] {
        let versions = all.filter { $0.name == name }.compactMap(\.facts.state.version)
        return MountRegister.newest(of: versions.map { MountOffer($0, at: dialer.selfID) })
    }

    // MARK: Steps

    /// Waits for the mount's arbiter; the next holder gets the lock when it can get the version too.
    package func lock(_ use: CacheMountUse) async throws -> @Sendable () -> Void {
        guard isExchanged(use.id), !use.isByHand else { return {} }
        let name = MountPeers.name(of: use.key)
        let lock = MountLock(claims: claims, key: CacheKey(name))
        let claim = try await lock.acquire()
        let (ends, end) = AsyncStream.makeStream(of: Void.self)
        jobs.start { [self] in
            await lock.hold(claim) {
                for await _ in ends {}
                for mount in all where mount.name == name { await settle(mount) }
            }
        }
        return { end.finish() }
    }

    /// Makes the version of earlier steps, then takes the version that serves this step best; a directory in use stays.
    package func enter(
        _ directory: CacheMountDirectory, _ use: CacheMountUse, _ progress: @escaping OperationContext.Progress
    ) async throws {
        let mount = mount(of: directory)
        let step = MountState.Step(use)
        let reason = "waiting for the cache mount \(use.id), which is being saved or fetched for another step"
        try await WaitNotice.during(reason, progress) { isOver in
            try await mount.inTurn {
                if mount.facts.id != use.id { mount.change { $0.id = use.id } }
                await commit(mount)
                isOver()
                if mount.facts.state.isIdle {
                    await MountStart(mounts: self, mount: mount, use: use, progress: progress).run()
                }
                try Task.checkCancellation()
                mount.change { $0.state.enter(step) }
            }
        }
    }

    /// Notes the outcome; the version is made beside the rest of the build.
    package func leave(_ directory: CacheMountDirectory, _ use: CacheMountUse, _ outcome: CacheMountOutcome) {
        guard let mount = kept.withLock({ $0[directory] }) else { return }
        mount.change {
            $0.state.leave(MountState.Step(use), MountState.Outcome(outcome))
            $0.left = .now
        }
        jobs.start { [self] in
            await settle(mount)
            if isExchanged(use.id) { spares.offer(mount, of: self) }
        }
    }

    /// Lets go of the directory's version, and of one that is being made.
    package func forget(_ directory: CacheMountDirectory) {
        guard let mount = kept.withLock({ $0.removeValue(forKey: directory) }) else { return }
        mount.change { $0.isGone = true }
        jobs.start { await self.settle(mount) }
    }

    /// Removes layers that were versions.
    package func tidy() { layers.tidy() }

    // MARK: Versions

    /// Makes the version that a directory lacks, tells other nodes, and removes the version before it.
    func settle(_ mount: KeptMount) async {
        if mount.facts.state.lacksVersion { try? await mount.inTurn { await commit(mount) } }
        if isExchanged(mount.facts.id) { await peers.tell(offers(of: mount.name).first?.version, of: mount.name) }
        await tidyAside()
    }

    func tidyAside() async {
        if layers.hasLoose { try? await BlockingThread.run { self.tidy() } }
    }

    /// Whether a version of the directory is being made, or would be in the next turn.
    func isCommitDue(_ mount: KeptMount) -> Bool {
        let facts = mount.facts
        return facts.state.lacksVersion && !facts.isGone && isExchanged(facts.id)
            && facts.refusal.map { $0.until <= .now } ?? true
    }

    private func commit(_ mount: KeptMount) async {
        guard mount.facts.state.lacksVersion else { return }
        if isCommitDue(mount) {
            do {
                try await copies.commit(mount)
                return boundDigests(keeping: mount)
            } catch {
                guard !Task.isCancelled, !mount.facts.isGone else { return }
                mount.change { $0.refusal = ("\(error)", .now + Self.refusalTime) }
                logger.warning(
                    "a cache mount stays on this node; make it smaller, free space, or name it in --local-cache-mount",
                    metadata: ["id": "\(mount.facts.id)", "error": "\(error)"])
            }
        }
        // The old one would only take room, and take the directory back after a failure.
        if mount.facts.state.version != nil { mount.change { $0.state.dropVersion() } }
    }

    func boundDigests(keeping mount: KeptMount) {
        let mounts = all
        guard mounts.reduce(0, { $0 + $1.facts.digests.count }) > Self.digestsMax else { return }
        for other in mounts where other !== mount { other.forgetDigests() }
    }

    /// Reads a version again; a damaged one goes, and a sound directory gives a new one.
    func check(_ layer: Digest) async {
        let mounts = all.filter { $0.facts.state.version?.layer.id == layer }
        guard let first = mounts.first, await copies.isDamaged(layer) else { return }
        logger.warning(
            "the saved version of a cache mount is damaged, and is dropped",
            metadata: ["id": "\(first.facts.id)", "layer": "\(layer)"])
        for mount in mounts {
            mount.change { if $0.state.version?.layer.id == layer { $0.state.dropVersion() } }
            mount.forgetDigests()
        }
        await tidyAside()
    }
}

extension MountState.Step {
    init(_ use: CacheMountUse) {
        func hash(_ build: String) -> UInt64 {
            build.isEmpty ? 0 : Digest.of(Array(build.utf8)).bytes.prefix(8).reduce(0) { $0 << 8 | UInt64($1) }
        }
        self.init(build: hash(use.build), renewal: hash(use.renewal ?? ""), isLocked: use.isLocked, writes: use.writes)
    }
}

extension MountState.Outcome {
    init(_ outcome: CacheMountOutcome) {
        switch outcome {
        case .succeeded(let time): self = .succeeded(milliseconds: UInt32(clamping: Int64(time.inSeconds * 1_000)))
        case .failed: self = .failed
        case .unused: self = .unused
        }
    }
}
