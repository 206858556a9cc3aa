internal import CacheMap
package import Cluster
package import ClusterCache
package import ClusterModel
internal import Gossip
package import Interfaces
package import Logging
package import OCI
internal import Snapshots
internal import Solver
internal import Synchronization
internal import Tasks
internal import Transfer
package import Worker

extension PeerService {
    /// Finds and replicates cache mounts.
    package static let mounts = Self("mounts")
}

/// This node's replicas of the cluster's cache mounts (docs/dev/decisions/002-cache-mounts.md).
///
/// Steps use plain directories. After a step its writes are committed (`MountCommit`) to a journal or a snapshot; before
/// a step, the snapshots of all other replicas with writes that the directory lacks are merged into it (`MountSync`).
package final class ClusterMounts: CacheMountSynchronizer {
    /// The delay before a directory that was too large for a snapshot is scanned again.
    static let retryDelay = Duration.seconds(300)
    /// The maximum number of cached file digests of all mounts; beyond it, the other mounts are hashed again.
    static let digestsMax = 2 * MountSnapshotter.entriesMax
    /// The maximum number of stored generations; beyond it, those of mounts without a local directory are dropped.
    static let generationsMax = 4_096
    /// The maximum number of remembered commands with conflicts; beyond it, those that expire first are dropped.
    private static let conflictsMax = 1_024
    /// The bounds of the time for which a command takes the write lock after a conflict: five times its duration.
    private static let conflictLifetimes = Duration.seconds(60)...Duration.seconds(3_600)

    private struct Table {
        var mounts: [CacheMountDirectory: TrackedMount] = [:]
        /// The generations of mounts that were reset, by key.
        var generations: [String: MountGeneration] = [:]
        /// The commands whose writes have conflicted on this node, with the mount's key.
        var conflicts: [(key: String, command: UInt64, expiry: ContinuousClock.Instant)] = []
    }

    let settings: MountSettings
    let dialer: any PeerDialer
    let peers: MountClient
    let snapshotter: MountSnapshotter
    let shelf: CacheMountStore
    /// Whether no step runs on this node.
    let isIdle: @Sendable () -> Bool
    private let isDraining: @Sendable () -> Bool
    let offers = Mutex(OfferQueue())
    /// It may be locked before `table` and the mounts, never after them.
    let holders: Mutex<Holders>
    let digests: CacheMapShell
    let layers: MountSnapshotLayers
    let jobs: TaskRegistry
    let logger: Logger
    private let claims: ClaimClient
    let invalidations: Invalidations
    /// Empty without a bucket.
    let resets: ReplicatedMap<MountReset>
    private let table: Mutex<Table>

    package init(
        _ shelf: CacheMountStore, _ settings: MountSettings, fetcher: LayerFetcher, disk: GarbageCollector,
        isIdle: @escaping @Sendable () -> Bool, isDraining: @escaping @Sendable () -> Bool, claims: ClaimClient,
        digests: CacheMapShell, invalidations: Invalidations, maps: ReplicatedMaps, jobs: TaskRegistry, logger: Logger
    ) throws {
        resets = try maps.open(MountReset.self, named: "mount-resets")
        self.shelf = shelf
        self.settings = settings
        self.isIdle = isIdle
        self.isDraining = isDraining
        self.claims = claims
        self.digests = digests
        self.invalidations = invalidations
        self.jobs = jobs
        self.logger = logger
        dialer = claims.dialer
        peers = MountClient(dialer: dialer)
        let arbiters = MountArbiters(
            selfID: claims.dialer.selfID, settleTime: settings.settleTime, at: claims.dialer.clock.elapsed)
        holders = Mutex(Holders(arbiters: arbiters))
        let layers = MountSnapshotLayers(fetcher.snapshots)
        self.layers = layers
        snapshotter = MountSnapshotter(fetcher: fetcher, disk: disk, layers: layers, bytesMax: settings.bytesMax)
        var found = Table()
        for (directory, _) in shelf.directories {
            let mount = TrackedMount(found: directory, layers: layers)
            if !settings.isShared(mount.state.id) { mount.change { $0.dropSnapshot() } }
            found.mounts[directory] = mount
            found.generations[directory.key] = mount.state.generation.latest(
                found.generations[directory.key] ?? MountGeneration())
        }
        table = Mutex(found)
    }

    /// The layer of each directory's snapshot, by directory name.
    ///
    /// It is accounted and evicted with the directory.
    var snapshotLayers: [String: Digest] {
        all.reduce(into: [:]) { $0[$1.directory.name] = $1.state.snapshot?.layer.id }
    }

    var all: [TrackedMount] { table.withLock { Array($0.mounts.values) } }

    /// Returns the replica of a directory that the caller has leased.
    func mount(of directory: CacheMountDirectory, id: String, in scope: CacheScope) -> TrackedMount {
        let mount = table.withLock { table in
            let generation = table.generations[directory.key] ?? MountGeneration()
            let mount = table.mounts[directory] ?? TrackedMount(directory, generation: generation, layers: layers)
            table.mounts[directory] = mount
            return mount
        }
        if (mount.state.id, mount.state.scope) != (id, scope) { mount.change { ($0.id, $0.scope) = (id, scope) } }
        return mount
    }

    /// Whether the mount is currently synchronized with other nodes.
    func isExchanged(_ id: String) -> Bool { settings.isShared(id) && !dialer.livePeers.isEmpty }

    // MARK: Generations and status

    /// Adopts a mount's generation if it is later than this node's, and returns the later one.
    ///
    /// `build` resets the mount, unless it has done so before. A mount listed in `--local-cache-mount` ignores other
    /// nodes.
    @discardableResult
    func adopt(_ other: MountGeneration, of key: String, resetBy build: String? = nil) -> MountGeneration {
        table.withLock { table in
            let isLocal = table.mounts.contains { $0.key.key == key && !settings.isShared($0.value.state.id) }
            var generation = (table.generations[key] ?? MountGeneration()).latest(isLocal ? MountGeneration() : other)
            if let build {
                let hash = Digest.of(Array(build.utf8)).bytes.prefix(8).reduce(UInt64(0)) { $0 << 8 | UInt64($1) }
                generation = generation.reset(by: hash, unixMilliseconds: UnixTime.milliseconds)
            }
            guard generation != MountGeneration() else { return generation }
            if table.generations.count >= Self.generationsMax {
                let keys = Set(table.mounts.keys.map(\.key))
                table.generations = table.generations.filter { keys.contains($0.key) }
            }
            table.generations[key] = generation
            return generation
        }
    }

    func generation(of key: String) -> MountGeneration { table.withLock { $0.generations[key] ?? MountGeneration() } }

    /// Returns the id of the reset that must precede a lease, if this node has directories of an earlier generation.
    func pendingReset(of key: String) -> String? {
        let id = generation(of: key).id
        return all.contains { $0.directory.key == key && $0.state.generation.id != id } ? "\(id)" : nil
    }

    /// Returns the replicas of the mount's current generation that this node shares with others.
    func replicas(of key: String) -> [TrackedMount] {
        let id = generation(of: key).id
        return all.filter { $0.directory.key == key && $0.state.generation.id == id && settings.isShared($0.state.id) }
    }

    func status(of key: String) -> MountStatus {
        let state = replicas(of: key).map(\.state)
        let isLocal = all.contains { $0.directory.key == key && !settings.isShared($0.state.id) }
        return MountStatus(
            generation: isLocal ? MountGeneration() : generation(of: key),
            vector: state.reduce(VersionVector()) { $0.merging($1.vector) },
            failure: state.filter(\.hasUnsavedWrites).compactMap(\.failure?.cause).first,
            // A commit that is not saved yet may be the one that finishes them.
            hasUnfinishedFiles: state.contains { $0.hasUnfinishedFiles || ($0.hasUnsavedWrites && $0.failure == nil) },
            conflictingCommands: Set(
                table.withLock { $0.conflicts }.filter { $0.key == key && $0.expiry > .now }.map(\.command)),
            partialPaths: Array(state.flatMap(\.partial).prefix(MountStatus.partialPathsMax)))
    }

    /// Returns this node's newest snapshot with writes that `vector` lacks.
    func snapshot(
        of key: String, generation: UInt64, beyond vector: VersionVector, pinnedIn held: LayerPins
    ) -> TrackedMount.Snapshot? {
        replicas(of: key).filter { $0.state.generation.id == generation && !vector.covers($0.state.vector) }
            .max { $0.state.vector.latest < $1.state.vector.latest }?.snapshot(pinnedIn: held)
    }

    // MARK: Steps

    package func revocationGeneration(in scope: CacheScope) -> Int64 {
        invalidations.table.revocationGeneration(in: scope)
    }

    /// Acquires the mount's cluster-wide lock, and returns a function that releases it.
    package func lock(_ use: CacheMountUse) async throws -> @Sendable () -> Void {
        guard isExchanged(use.id) else { return {} }
        let lock = MountLock(claims: claims, key: CacheKey(Self.name(of: use.key)))
        let granted = try await lock.acquire()
        let (ends, end) = AsyncStream.makeStream(of: Void.self)
        jobs.start { await lock.hold(granted) { for await _ in ends {} } }
        return { end.finish() }
    }

    /// Acquires the mount's write lock for a directory; `joinsLate` is as in `MountWriteLock`.
    func acquireWriteLock(of mount: TrackedMount, joinsLate: Bool) async throws -> MountWriteLock.Release {
        let lock = MountLock(claims: claims, key: CacheKey(Self.name(of: "writes \(mount.directory.key)")))
        return try await mount.writeLock.acquire(lock, joinsLate: joinsLate, jobs: jobs)
    }

    /// Makes later steps with the commands of these hold the write lock while they run, on any node.
    func noteConflicts(of steps: [TrackedMount.Step], in mount: TrackedMount) {
        let (key, now, bounds) = (mount.directory.key, ContinuousClock.now, Self.conflictLifetimes)
        table.withLock { table in
            for step in steps {
                let command = step.use.sources.command
                let lifetime = min(max((now - step.began) * 5, bounds.lowerBound), bounds.upperBound)
                table.conflicts.removeAll { $0.expiry < now || ($0.key, $0.command) == (key, command) }
                table.conflicts.append((key, command, now + lifetime))
            }
            table.conflicts = table.conflicts.sorted { $0.expiry < $1.expiry }.suffix(Self.conflictsMax)
        }
    }

    /// The digest by which nodes are ranked for a mount, and under which its lock is claimed.
    package static func name(of key: String) -> Digest { Digest.of(Array("cache mount \(key)".utf8)) }

    /// Queries the mount's holders for their status, and determines its generation.
    package func prepare(_ use: CacheMountUse, _ context: OperationContext) async throws -> CacheMountPlan {
        let hasPeers = isExchanged(use.id)
        let notice = "waiting for other nodes to save the cache mount \(use.id)"
        let (found, ancestors) = try await WaitNotice.during(notice, context.progress) { _ in
            async let ancestors = findAncestors(of: use)
            let found = try await whileActive(for: use) { await findAndReset(use, hasPeers: hasPeers) }
            return (found, await ancestors)
        }
        try Task.checkCancellation()
        let hasConflicted = (found.statuses.compactMap(\.1) + [status(of: use.key)]).contains {
            $0.conflictingCommands.contains(use.sources.command)
        }
        let reserved = Promise<Void>()
        let reserve: CacheMountPlan.Reserve = { [self] directory in
            reserved.fulfil(())
            let mount = mount(of: directory, id: use.id, in: use.scope)
            // The steps of one build may wait for each other.
            let hasSibling = mount.state.steps.contains { $0.build == context.build?.id }
            let notice = "waiting for the cache mount \(use.id), to which conflicting steps write on one node at a time"
            return try await WaitNotice.during(notice, context.progress) { _ in
                try await acquireWriteLock(of: mount, joinsLate: hasSibling)
            }
        }
        // A step whose writes were discarded for those of a neighbour gets one more run without the lock.
        return CacheMountPlan(
            reset: pendingReset(of: use.key), expectsConflict: use.writes && (hasConflicted || use.conflicts > 1),
            reserve: hasPeers && use.writes ? reserve : nil
        ) { [self] directory, create in
            let reserves = reserved.outcome != nil
            let entry = MountPreparation(
                mounts: self, mount: mount(of: directory, id: use.id, in: use.scope), use: use, context: context,
                ancestors: ancestors, holdsWriteLock: reserves)
            try await whileActive(for: use) {
                // The previous holders of the lock have written since the first query.
                let current = reserves ? await findHolders(of: use.key) : found
                // The node may have become idle while the step waited for a directory.
                await register(use.key)
                try await entry.run(current, create)
            }
        }
    }

    private func findAndReset(_ use: CacheMountUse, hasPeers: Bool) async -> FoundHolders {
        let key = use.key
        let found = hasPeers ? await findHolders(of: key) : FoundHolders()
        if settings.isShared(use.id) { adoptStoredGeneration(of: key, id: use.id, in: use.scope) }
        let known = found.statuses.reduce(generation(of: key)) { $0.latest($1.1?.generation ?? $0) }
        let settled = adopt(known, of: key, resetBy: use.resetBy)
        if settled != known, settings.isShared(use.id) { await publishReset(of: key, to: settled) }
        guard hasPeers, settled != known else { return found }
        // Tell the arbiters and all holders at once, so that the reset survives the loss of this node.
        let skipped = await findHolders(of: key).skipped
        jobs.start { [peers] in _ = await skipped.concurrentMap { await peers.find(key, settled, at: $0) } }
        return found
    }

    package func leave(_ exits: [CacheMountExit]) {
        let lost = Promise<CacheMountConflict>()
        let commits = exits.compactMap { exit in
            leave(exit) { error in
                if let conflict = error as? CacheMountConflict { lost.fulfil(conflict) }
                exit.ended(error)
            }
        }
        guard !commits.isEmpty else { return }
        jobs.start { [self] in
            await MountCommit.run(commits, lost: lost)
            for commit in commits where isExchanged(commit.mount.state.id) { offerWarmReplicas(of: commit.mount) }
        }
    }

    /// Marks a step as ended; returns its commit, or nil if it needs none and is finished.
    private func leave(_ exit: CacheMountExit, ended: @escaping @Sendable ((any Error)?) -> Void) -> MountCommit? {
        let use = exit.use
        guard let mount = table.withLock({ $0.mounts[exit.directory] }) else {
            ended(nil)
            return nil
        }
        mount.change { state in
            if let index = state.steps.firstIndex(where: { $0.matches(use) }) { state.steps[index].ended = ended }
            if use.writes { state.written = UnixTime.milliseconds }
        }
        let state = mount.state
        let steps = state.steps.filter { $0.matches(use) }
        if !use.writes {
            mount.finish(steps, with: nil)
        } else if !isExchanged(use.id), state.conflict == nil, !state.hasUnfinishedFiles {
            // Without peers, a snapshot is taken only when a descendant scope needs one.
            mount.commit(steps)
        } else if jobs.isStopped {
            mount.finish(steps, with: CancellationError())
        } else {
            return MountCommit(mounts: self, mount: mount)
        }
        return nil
    }

    /// Releases the directory's snapshot, including one that is being taken.
    package func forget(_ directory: CacheMountDirectory) {
        guard let mount = table.withLock({ $0.mounts.removeValue(forKey: directory) }) else { return }
        mount.change { $0.isRemoved = true }
        scheduleReview(of: directory.key)
        jobs.start { await self.cleanUpInBackground() }
    }

    /// Removes the layers of former snapshots.
    package func removeOrphanedSnapshots() { layers.removeUnused() }

    func cleanUpInBackground() async {
        if layers.hasUnused { try? await BlockingThread.run { self.removeOrphanedSnapshots() } }
    }

    // MARK: Snapshots

    /// Removes the files of all journals, when the node stops; the directories keep the writes.
    func dropJournals() {
        for mount in all where mount.state.journal != nil { mount.change { $0.journal = nil } }
    }

    /// Takes a snapshot with the committed writes to a directory.
    ///
    /// A failure is recorded in the mount's state.
    func save(_ mount: TrackedMount) async {
        let ended = mount.state.ended
        guard mount.state.saved < ended else { return }
        try? await mount.withExclusiveAccess {
            if mount.state.saved < ended { await snapshotter.flushJournal(of: mount) }
            if mount.state.saved < ended { try await saveLocked(mount) }
        }
        await cleanUpInBackground()
    }

    /// Stores a committed draft, or else takes a snapshot of all that is in the directory.
    ///
    /// The caller must have exclusive access to the mount.
    func saveLocked(_ mount: TrackedMount, _ committed: MountDraft? = nil, isInitial: Bool = false) async throws {
        var committed = committed
        try await reportingFailure(of: mount) {
            let draft =
                if let draft = committed.take() { draft } else {
                    try await snapshotter.draft(of: mount, isInitial: isInitial, allowsJournal: false)
                }
            if !draft.lockedFiles.isEmpty, draft.mayConflict { mount.noteFileLocks(draft.lockedFiles) }
            defer {
                if mount.startsWatching() {
                    jobs.start { await MountCommit(mounts: self, mount: mount).watchUnfinishedFiles() }
                }
            }
            try await snapshotter.save(draft, of: mount)
            if draft.lockedFiles.isEmpty { mount.clearFileLocks() }
        }
    }

    /// Runs `work` on a directory and its snapshot, again if that was corrupt, and records a failure in its state.
    func reportingFailure<Value>(of mount: TrackedMount, _ work: () async throws -> Value) async throws -> Value {
        if let failure = mount.state.failure, failure.retry > .now { throw VertexFailure(failure.cause.reason) }
        defer { boundDigests(keeping: mount) }
        do {
            do { return try await work() } catch SnapshotError.corruptLayer {
                await verifySnapshot(of: mount)
                return try await work()
            }
        } catch {
            try Task.checkCancellation()
            guard !mount.state.isRemoved else { throw error }
            var cause = TrackedMount.Failure(reason: "\(error)", isPermanent: false)
            if case SnapshotError.unsupported = error { cause.isPermanent = true }
            mount.change { $0.failure = (cause, .now + (cause.isPermanent ? Self.retryDelay : .zero)) }
            mount.forgetDigests()
            logger.warning(
                "a cache mount cannot be replicated; make it smaller, free space, or name it in --local-cache-mount",
                metadata: ["id": "\(mount.state.id)", "error": "\(error)"])
            throw error
        }
    }

    func boundDigests(keeping mount: TrackedMount) {
        let mounts = all
        guard mounts.reduce(0, { $0 + $1.state.cachedFiles }) > Self.digestsMax else { return }
        for other in mounts where other !== mount || other.state.cachedFiles > Self.digestsMax {
            other.forgetDigests()
        }
    }

    /// Verifies a snapshot, and drops it if it is corrupt.
    ///
    /// The caller must have exclusive access to the mount.
    func verifySnapshot(of mount: TrackedMount) async {
        guard let layer = mount.state.snapshot?.layer.id, await snapshotter.isDamaged(layer) else { return }
        logger.warning(
            "the snapshot of a cache mount is corrupt and is rebuilt from its directory",
            metadata: ["id": "\(mount.state.id)", "layer": "\(layer)"])
        mount.change { $0.dropSnapshot() }
    }

    // MARK: Peer requests

    /// Serves one stream of the `mounts` service.
    func serve(_ stream: any PeerStream, from peer: PeerID) async throws {
        let request = try await withTimeout(MountClient.idleTimeout) { try await MountClient.receive(on: stream) }
        guard let bytes = request ?? nil else { throw PeerCallError.ended }
        let (key, message) = try MountMessage.decode(bytes)
        var refusal = ""
        switch message {
        case .find(let generation, let state, let lists):
            adopt(generation, of: key)
            if let state { store(state, of: peer, for: key) }
            if replicas(of: key).contains(where: \.state.hasUnsavedWrites) {
                try await runWithKeepalive(on: stream, about: key) {
                    for mount in self.replicas(of: key) { await self.save(mount) }
                }
            }
            scheduleReview(of: key)
            try await stream.send(MountMessage.status(await status(of: key, lists: lists)).encoded(about: key))
            return await stream.finish()
        case .open(let generation, let vector):
            let held = LayerPins(layers.snapshots)
            defer {
                held.release()
                jobs.start { await self.cleanUpInBackground() }
            }
            let found = snapshot(of: key, generation: generation, beyond: vector, pinnedIn: held)
            try await stream.send(MountMessage.snapshot(found).encoded(about: key))
            _ = try? await withTimeout(MountClient.workTimeout) { try await MountClient.receive(on: stream) }
            return await stream.finish()
        case .verify(let layer):
            try await runWithKeepalive(on: stream, about: key) {
                for mount in self.replicas(of: key) where mount.state.snapshot?.layer.id == layer {
                    try? await mount.withExclusiveAccess { await self.verifySnapshot(of: mount) }
                    await self.save(mount)
                }
            }
            scheduleReview(of: key)
        case .replicate(let id, let scope, let bytes, let isUrgent):
            let offer = Offer(key: key, id: id, scope: scope, bytes: bytes, holder: peer)
            if !settings.isShared(id) {
                refusal = "--local-cache-mount names the mount"
            } else if !isUrgent {
                accept(offer)
            } else if !isDraining() {
                do {
                    try await runWithKeepalive(on: stream, about: key) { try await self.keep(offer) }
                } catch {
                    refusal = "\(error)"
                }
            }
            // Checked after the writes are stored, so that a drain which starts later finds them and replicates them.
            if isDraining() { refusal = "it is draining" }
        case .status, .snapshot, .done, .working: throw PeerCallError.malformed("a response instead of a request")
        }
        try await stream.send(MountMessage.done(refusal: refusal).encoded(about: key))
        await stream.finish()
    }

    /// Runs `work` as a job that outlives the request, and sends keepalives to the requester meanwhile.
    private func runWithKeepalive(
        on stream: any PeerStream, about key: String, _ work: @escaping @Sendable () async throws -> Void
    ) async throws {
        let end = Promise<Bool>()
        jobs.start {
            do {
                try await work()
                end.fulfil(true)
            } catch { end.fail(error) }
        }
        while try await withTimeout(MountClient.idleTimeout / 10, { try await end.value }) == nil {
            try await stream.send(MountMessage.working.encoded(about: key))
        }
    }
}
