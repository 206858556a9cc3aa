internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Interfaces
internal import Logging
internal import Snapshots
internal import Solver
internal import Tasks
internal import Transfer
internal import Worker

/// Merges the writes of other replicas into a directory that is leased.
struct MountSync: Sendable {
    /// The maximum time that a merge waits for a running step to release its files in the mount.
    static let fileLockTimeout = Duration.seconds(600)
    /// The maximum number of snapshots merged from one node, which has one per directory of the mount.
    static let snapshotsMax = 256
    /// The bounds of the interval at which running steps get the rest of another replica's unfinished writes.
    private static let followIntervalMin = Duration.seconds(2)
    static let followIntervalMax = Duration.seconds(20)

    /// The mount whose snapshots are merged: the directory's own, or that of an ancestor scope.
    struct Source: Hashable, Sendable {
        let key: String
        let generation: UInt64
        let allowsSecrets: Bool
        /// The private sources from which the snapshots may derive.
        var provenSources: Set<SourceID> = []

        func admits(_ vector: VersionVector) -> Bool {
            allowsSecrets || vector.mark.isReadable(withAccessTo: provenSources)
        }
    }

    /// A node whose snapshots had unfinished files when a running step merged them.
    struct Followed: Hashable, Sendable {
        let source: Source
        let holder: PeerID
    }

    /// The writes of an ancestor or of the bucket conflict with those of the directory, which keeps its own.
    struct Diverged: Error {
        let path: [UInt8]
    }

    /// A merge has to wait for a running step.
    private enum InUse: Error {
        /// It would replace files under a step in this directory.
        case here(locked: FilesInUse.Inodes, open: FilesInUse.Inodes)
        /// The snapshot may show half of what a step does under a file lock.
        case atHolder
    }

    let mounts: ClusterMounts
    let mount: TrackedMount
    var source: Source
    var snapshotter: MountSnapshotter
    var progress: OperationContext.Progress = { _ in }
    var warn: @Sendable (String) -> Void = { _ in }
    /// For an ancestor's mount that wins a conflict: the scopes whose writes it replaces.
    var replacedScopes: [CacheScope] = []
    /// Whether the directory keeps its own history in a conflict, as it does with the bucket.
    var keepsHistory = false
    /// Whether a merge waits for running steps; otherwise it fails.
    var waits = true
    private let lockDeadline = ContinuousClock.now + MountSync.fileLockTimeout

    init(_ mount: TrackedMount, of mounts: ClusterMounts) {
        (self.mounts, self.mount, snapshotter) = (mounts, mount, mounts.snapshotter)
        source = Source(key: mount.directory.key, generation: mount.state.generation.id, allowsSecrets: true)
    }

    private var key: String { source.key }
    private var isFromAncestor: Bool { key != mount.directory.key }

    /// Merges snapshots of a node, which may be this one, until the directory has the writes of `wanted`.
    ///
    /// It is not an error if the node no longer has the writes, for example after a prune.
    ///
    /// - Throws: `CacheMountConflict` if the directory's uncommitted writes are being discarded; `Diverged`; the errors
    ///   of the transfer.
    func pull(_ wanted: VersionVector, from holder: PeerID) async throws {
        var failures = 0
        for _ in 0..<Self.snapshotsMax {
            do {
                guard !mount.state.vector.covers(wanted), try await mergeNext(from: holder) else { return }
            } catch let use as InUse where waits {
                try await wait(for: use, at: holder)
            } catch {
                try Task.checkCancellation()
                failures += 1
                guard failures < MountClient.attemptsMax, error is LayersUnavailable || error is SnapshotError,
                    mounts.dialer.isLive(holder)
                else { throw error }
                if let missing = error as? LayersUnavailable {
                    try? await mounts.peers.request(.verify(missing.layer), about: key, at: holder)
                } else if case SnapshotError.corruptLayer = error {
                    for replica in Set([key, mount.directory.key]).flatMap(mounts.replicas) {
                        try await replica.withExclusiveAccess { await mounts.verifySnapshot(of: replica) }
                        await mounts.save(replica)
                    }
                }
            }
        }
    }

    /// Like `pull(_:from:)`, but tries the first few of `others` if the holder does not deliver the writes.
    func pull(_ wanted: VersionVector, from holder: PeerID, or others: [PeerID]) async throws {
        var failure: (any Error)?
        for node in [holder] + others.prefix(MountClient.attemptsMax) where !mount.state.vector.covers(wanted) {
            do { try await pull(wanted, from: node) } catch {
                try Task.checkCancellation()
                if error is CacheMountConflict || error is Diverged || error is MountSnapshotter.NoSpace { throw error }
                failure = failure ?? error
            }
        }
        if let failure, !mount.state.vector.covers(wanted) { throw failure }
    }

    private func wait(for use: InUse, at holder: PeerID) async throws {
        var step = "another step"
        if case .atHolder = use { step = "a step on node \(mounts.dialer.name(of: holder))" }
        let notice = "waiting for \(step) to release its file locks and open files in the cache mount \(mount.state.id)"
        try await WaitNotice.during(notice, progress) { _ in
            while ContinuousClock.now < lockDeadline {
                try await Task.sleep(for: MountClient.pollInterval)
                guard case .here(let locked, let open) = use else {
                    let isLocked = try? await withSnapshot(of: holder, beyond: mount.state.vector) { $0.isLocked }
                    if isLocked == true { continue }
                    return
                }
                guard try await BlockingThread.run({ Self.areInUse(locked: locked, open: open) }) else { return }
            }
        }
    }

    private static func areInUse(locked: FilesInUse.Inodes, open: FilesInUse.Inodes) -> Bool {
        !FilesInUse.locked.isDisjoint(with: locked) || FilesInUse.isAnyOpen(open)
    }

    /// Restores the directory from its snapshot if necessary.
    ///
    /// The caller must have exclusive access to the mount.
    ///
    /// - Throws: `CacheMountConflict` while steps whose writes are discarded still use the directory.
    func restoreIfNeeded() async throws {
        if let conflict = mount.state.conflict { throw conflict }
        guard mount.state.needsRestore || !mount.directory.exists else { return }
        await snapshotter.flushJournal(of: mount)
        do { try await snapshotter.restore(mount) } catch {
            try Task.checkCancellation()
            await mounts.verifySnapshot(of: mount)
            if mount.state.snapshot != nil { throw error }
        }
        // Unsaved writes to a deleted directory are lost.
        if !mount.directory.exists { mount.change { $0.saved = $0.ended } }
    }

    /// Runs `body` with the holder's next snapshot that has writes beyond a vector; nil if it has none.
    func withSnapshot<Value>(
        of holder: PeerID, beyond vector: VersionVector, _ body: (TrackedMount.Snapshot) async throws -> Value
    ) async throws -> Value? {
        guard holder != mounts.dialer.selfID else {
            let held = LayerPins(mounts.layers.snapshots)
            defer { held.release() }
            guard let snapshot = mounts.snapshot(of: key, generation: source.generation, beyond: vector, pinnedIn: held)
            else { return nil }
            return try await body(snapshot)
        }
        let request = MountMessage.open(generation: source.generation, beyond: vector)
        return try await mounts.peers.call(request, about: key, at: holder) { response -> Value? in
            guard case .snapshot(let snapshot) = response else {
                throw PeerCallError.malformed("a response to another request")
            }
            guard let snapshot else { return nil }
            return try await body(snapshot)
        }
    }

    /// Merges the holder's next snapshot; returns false if it has no more.
    private func mergeNext(from holder: PeerID) async throws -> Bool {
        try await withSnapshot(of: holder, beyond: mount.state.vector) { try await merge($0, holder) } ?? false
    }

    /// Merges one snapshot; returns false if the directory may not get it.
    func merge(_ snapshot: TrackedMount.Snapshot, _ holder: PeerID) async throws -> Bool {
        guard source.admits(snapshot.vector) else { return false }
        // After the timeout, the files are those of a step that was killed.
        if snapshot.isLocked, ContinuousClock.now < lockDeadline { throw InUse.atHolder }
        let line = "cache mount \(mount.state.id): merging the changes of \(mounts.dialer.name(of: holder))"
        progress(.started(line))
        defer {
            progress(.done(line))
            mounts.jobs.start { [mounts] in await mounts.cleanUpInBackground() }
        }
        try await mount.withExclusiveAccess {
            guard !mount.state.vector.covers(snapshot.vector) else { return }
            // Steps whose writes are discarded still have to end, and may be waiting for a lock's removal.
            if waits || mount.state.conflict == nil { try await restoreIfNeeded() }
            await snapshotter.flushJournal(of: mount)
            if mount.directory.exists, !mount.state.isRecorded { try await mounts.saveLocked(mount) }
            if !mount.state.mark.covers(snapshot.vector.mark) {
                mount.change { $0.mark.formUnion(snapshot.vector.mark) }
                mounts.propagateSecrets()
            }
            try await snapshotter.open(snapshot.layer, from: holder) { try await merge($0) }
            mounts.boundDigests(keeping: mount)
        }
        return true
    }

    private func merge(_ other: MountSnapshotter.OpenSnapshot) async throws {
        let own = try await snapshotter.committedReplica(of: mount)
        let (committed, incoming) = try await BlockingThread.run {
            (own.writes(unseenBy: other.replica.vector), other.replica.writes(unseenBy: own.vector))
        }
        if let path = committed.conflict(with: incoming) {
            try await discardRunningSteps(conflictAt: path)
            let keepsOwn = !isFromAncestor && committed.areLater(than: incoming)
            await invalidateWriters(conflictAt: path)
            return try await snapshotter.merge(other, into: mount, own: own, winner: keepsOwn ? own : other.replica)
        }
        var current: MountReplica?
        if !mount.state.steps.isEmpty, !incoming.isEmpty, mount.state.conflict == nil {
            current = try await checkRunningSteps(against: incoming)
        }
        try await snapshotter.merge(other, into: mount, own: own, current: current)
        guard current != nil else { return }
        mount.change { for index in $0.steps.indices { $0.steps[index].noteMerge(of: incoming) } }
    }

    /// Checks that writes can be merged under the running steps; returns the replica with their uncommitted writes.
    private func checkRunningSteps(against incoming: MountWrites) async throws -> MountReplica? {
        let draft = try await snapshotter.draft(of: mount, allowsJournal: false)
        let applied = try await snapshotter.apply(draft, to: mount)
        if let path = applied.writes.conflict(with: incoming) { try await discardRunningSteps(conflictAt: path) }
        let (replaced, directory) = (incoming.replacedPaths, mount.directory.path)
        // A step would continue with a file that has no name, or see new and old files in one transaction.
        let open = try await BlockingThread.run { FilesInUse.inodes(at: replaced, in: directory) }
        guard let path = replaced.first, !open.isEmpty,
            try await BlockingThread.run({ Self.areInUse(locked: draft.entry.scan.inodes, open: open) })
        else { return applied.replica }
        if ContinuousClock.now < lockDeadline { throw InUse.here(locked: draft.entry.scan.inodes, open: open) }
        try await discardRunningSteps(conflictAt: path)
        return applied.replica
    }

    /// Returns only if the merge can continue despite a conflict, because no step writes to the directory.
    private func discardRunningSteps(conflictAt path: [UInt8]) async throws {
        if keepsHistory || isFromAncestor && replacedScopes.isEmpty { throw Diverged(path: path) }
        let conflict = CacheMountConflict(id: mount.state.id, path: path)
        if mount.state.writers > 0, await MountCommit(mounts: mounts, mount: mount).discard(conflict) { throw conflict }
    }

    /// Makes the steps that wrote to the mount run again, also in running builds, because committed writes are about to be lost.
    private func invalidateWriters(conflictAt path: [UInt8]) async {
        let (state, shown) = (mount.state, "/" + String(decoding: path, as: UTF8.self))
        let generation = mounts.invalidations.nextGeneration()
        await mounts.invalidations.publish(
            (isFromAncestor ? replacedScopes : [state.scope]).map {
                Invalidation(
                    key: Lineage.marker(ofCacheMount: state.id, in: $0).scoped(state.scope), generation: generation,
                    holder: nil, scope: state.scope)
            })
        guard !isFromAncestor else { return }
        warn(
            "had conflicting changes at \(shown) from nodes that could not reach each other, and keeps the later ones. "
                + "The steps that wrote to the mount run again")
        mounts.logger.warning(
            "replicas of a cache mount have diverged; the later one is kept, and the steps that wrote to it run again",
            metadata: ["id": "\(state.id)", "path": "\(shown)"])
    }

    /// Keeps merging from the nodes whose unfinished files the directory has, for as long as steps use it.
    ///
    /// A step may be waiting for one of those files to disappear. It takes a tenth of a CPU at most.
    static func follow(for mount: TrackedMount, of mounts: ClusterMounts) async {
        var interval = followIntervalMin
        while (try? await Task.sleep(for: interval)) != nil, mount.continuesFollowing() {
            let start = ContinuousClock.now
            for followed in mount.state.followed {
                var update = MountSync(mount, of: mounts)
                (update.source, update.waits) = (followed.source, false)
                guard await update.isFinished(at: followed.holder) else { continue }
                mount.change { $0.followed.remove(followed) }
            }
            interval = min(max(followIntervalMin, (.now - start) * 10), followIntervalMax)
        }
    }

    /// Merges the holder's new writes; returns whether no more are expected.
    private func isFinished(at holder: PeerID) async -> Bool {
        var status: MountStatus?
        if holder == mounts.dialer.selfID {
            for replica in mounts.replicas(of: key) where replica !== mount { await mounts.save(replica) }
            status = mounts.status(of: key)
        } else {
            status = await mounts.peers.find(key, mounts.generation(of: key), at: holder)
        }
        guard let status else { return !mounts.dialer.isLive(holder) }
        guard status.generation.id == source.generation else { return true }
        do { try await pull(status.vector, from: holder) } catch { return error is Diverged }
        return !status.hasUnfinishedFiles
    }
}
