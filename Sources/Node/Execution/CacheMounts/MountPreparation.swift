internal import Authorization
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Foundation
internal import Interfaces
internal import Logging
internal import Snapshots
internal import Solver
internal import Transfer
internal import Worker

/// Prepares the directory of a cache mount for a step: updates it, and warns about writes that the step will miss.
struct MountPreparation {
    /// Substrings of the ids of well-known caches whose tools compare content or versions, never modification times.
    private static let contentKeyedCaches = [
        "go-build", "pkg/mod", "cache/apt", "lib/apt", "cache/apk", "cache/dnf", "cache/yum", "cache/pip", "cache/uv",
        ".npm", "pnpm", "yarn", ".m2", ".gradle", ".nuget", "cargo/registry", "cargo/git", "ccache",
    ]

    let mounts: ClusterMounts
    let mount: TrackedMount
    let use: CacheMountUse
    let context: OperationContext
    let ancestors: [AncestorMount]

    /// `statuses` are the other members' responses to this step's query; nil where one did not respond.
    ///
    /// - Throws: `CancellationError`, the errors of `create`, and a failure that sends the step to another node.
    func run(_ statuses: [(PeerID, MountStatus?)], _ create: CacheMountPlan.Create) async throws {
        var update = MountSync(mount, of: mounts)
        update.progress = context.progress
        let isExchanged = mounts.isExchanged(use.id)
        if isExchanged { try await pull(statuses, with: update) }
        try await inherit(with: update)
        let notice = "waiting for the cache mount \(use.id), which is being saved or merged for another step"
        try await WaitNotice.during(notice, context.progress) { isOver in
            try await mount.withExclusiveAccess {
                isOver()
                try await update.restoreIfNeeded()
                if !mount.directory.exists {
                    try await create()
                    if isExchanged || !ancestors.isEmpty, use.hasInitialContent {
                        _ = try? await mounts.saveLocked(mount, isInitial: true)
                    }
                }
                try Task.checkCancellation()
                if use.writes { warnOfBackdatedSources() }
                mount.change {
                    $0.steps.append((use.secretUse, use.writes))
                    guard use.writes else { return }
                    $0.written = UnixTime.milliseconds
                    $0.sources.record(use.sources, unixNanoseconds: UnixTime.now())
                }
                mounts.propagateSecrets()
            }
        }
    }

    private func pull(_ statuses: [(PeerID, MountStatus?)], with update: MountSync) async throws {
        for other in mounts.replicas(of: use.key) where other !== mount { await mounts.save(other) }
        let own = mounts.status(of: use.key)
        var holders: [(node: PeerID, status: MountStatus)] = []
        for (node, status) in statuses {
            guard let status else {
                warn(missing: node, "it did not respond")
                continue
            }
            if status.generation.id == mount.state.generation.id { holders.append((node, status)) }
        }
        // The newest snapshot often contains the others.
        holders.sort { $0.status.vector.latest > $1.status.vector.latest }
        for (node, status) in holders {
            guard let failure = status.failure else { continue }
            if failure.isPermanent { try refuse(for: node, failure.reason) }
            warn(missing: node, failure.reason)
        }
        for (node, status) in [(node: mounts.dialer.selfID, status: own)] + holders {
            do { try await update.pull(status.vector, from: node) } catch {
                try Task.checkCancellation()
                if error is MountSnapshotter.NoSpace, status.vector.covers(own.vector) {
                    try refuse(for: node, "\(error)")
                }
                warn(missing: node, error is LayersUnavailable ? "the transfer failed" : "\(error)")
            }
        }
    }

    /// Merges the writes of ancestor scopes; a mount that `--no-cache` has reset inherits nothing.
    private func inherit(with update: MountSync) async throws {
        guard mount.state.generation == MountGeneration() else { return }
        var update = update
        for ancestor in ancestors {
            let allowsSecrets =
                context.build?.secretSharingScopes.contains(ancestor.scope) == true
                && mounts.settings.scopes.sharesSecretResults(of: ancestor.scope)
            guard allowsSecrets || !ancestor.holders.contains(where: \.status.vector.isSecret) else {
                guard !mount.directory.exists else { continue }
                warn(
                    "does not start from that of scope \(ancestor.scope), which may contain secrets: a step with "
                        + "access to one, a debug shell or release 0.1.0 wrote it. Empty that mount with --no-cache, "
                        + "or set share-secret-results for that scope")
                continue
            }
            update.source = MountSync.Source(
                key: ancestor.key, generation: ancestor.generation.id, allowsSecrets: allowsSecrets)
            for (node, status) in ancestor.holders {
                if let failure = status.failure { warn(missing: node, failure.reason) }
                do { try await update.pull(status.vector, from: node) } catch {
                    try Task.checkCancellation()
                    warn(missing: node, error is LayersUnavailable ? "the transfer failed" : "\(error)")
                }
            }
        }
    }

    /// Rejects the step, so that it is scheduled on the node whose writes cannot be replicated here.
    ///
    /// Returns instead if that node accepts no steps, or if this node has such writes too, because both would then
    /// reject it.
    private func refuse(for node: PeerID, _ reason: String) throws {
        guard mounts.status(of: use.key).failure == nil, mounts.dialer.peersInService.contains(node) else { return }
        throw VertexFailure(
            "the cache mount \(use.id) cannot be copied from node \(mounts.dialer.name(of: node)) (\(reason)), so the step "
                + "has to run there; prune the mount, or name it in --local-cache-mount", cause: .node(.other))
    }

    private func warn(missing node: PeerID, _ reason: String) {
        let name = mounts.dialer.name(of: node)
        warn("may lack files that steps wrote on node \(name): \(reason)")
        mounts.logger.warning(
            "a step runs without the writes of another node to a cache mount",
            metadata: ["id": "\(use.id)", "node": "\(name)", "error": "\(reason)"])
    }

    private func warnOfBackdatedSources() {
        guard !Self.contentKeyedCaches.contains(where: { use.id.contains($0) }) else { return }
        let paths = mount.state.sources.backdatedChanges(in: use.sources)
        guard let first = paths.first else { return }
        let more = paths.count > 1 ? " (and \(paths.count - 1) more)" : ""
        warn(
            "may hold outputs of other sources: \(first)\(more) differs from the last run of this command, but its "
                + "modification time is older than that run. Tools that compare times (make, ninja, Cargo) will not "
                + "rebuild it. Give each branch its own mount (id=NAME-$BRANCH), or use sharing=locked and touch the "
                + "sources in this step")
    }

    private func warn(_ text: String) {
        context.log(2, Array("peerbuild: warning: cache mount \(use.id) \(text)\n".utf8))
    }
}

/// Merges the writes of other replicas into a directory that the caller has leased.
struct MountSync {
    /// The maximum time that a merge waits for a running step to release its file locks in the mount; then it proceeds.
    static let fileLockTimeout = Duration.seconds(600)
    /// The maximum number of snapshots merged from one node, which has one per directory of the mount.
    private static let snapshotsMax = 256

    /// The mount whose snapshots are merged: the directory's own, or that of an ancestor scope.
    struct Source {
        let key: String
        let generation: UInt64
        let allowsSecrets: Bool
    }

    let mounts: ClusterMounts
    let mount: TrackedMount
    var source: Source
    var snapshotter: MountSnapshotter
    var progress: OperationContext.Progress = { _ in }
    private let lockDeadline = ContinuousClock.now + MountSync.fileLockTimeout

    init(_ mount: TrackedMount, of mounts: ClusterMounts) {
        (self.mounts, self.mount, snapshotter) = (mounts, mount, mounts.snapshotter)
        source = Source(key: mount.directory.key, generation: mount.state.generation.id, allowsSecrets: true)
    }

    private var key: String { source.key }

    /// Merges snapshots of a node, which may be this one, until the directory has the writes of `wanted`.
    ///
    /// It is not an error if the node no longer has the writes, for example after a prune.
    func pull(_ wanted: VersionVector, from holder: PeerID) async throws {
        var failures = 0
        for _ in 0..<Self.snapshotsMax {
            do {
                guard !mount.state.vector.covers(wanted), try await mergeNext(from: holder) else { return }
            } catch let locked as MountSnapshotter.Locked {
                let notice = "waiting for another step to release its file locks in the cache mount \(mount.state.id)"
                try await WaitNotice.during(notice, progress) { _ in
                    repeat {
                        try await Task.sleep(for: MountClient.pollInterval)
                    } while ContinuousClock.now < lockDeadline && MountSnapshotter.areLocked(locked.inodes)
                }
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

    /// Restores the directory from its snapshot if necessary.
    ///
    /// The caller must have exclusive access to the mount.
    func restoreIfNeeded() async throws {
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

    /// Merges the holder's next snapshot; returns false if it has no more.
    private func mergeNext(from holder: PeerID) async throws -> Bool {
        let (generation, vector) = (source.generation, mount.state.vector)
        guard holder != mounts.dialer.selfID else {
            let held = LayerPins(mounts.layers.snapshots)
            defer { held.release() }
            return try await merge(
                mounts.snapshot(of: key, generation: generation, beyond: vector, pinnedIn: held), holder)
        }
        return try await mounts.peers.call(.open(generation: generation, beyond: vector), about: key, at: holder) {
            guard case .snapshot(let snapshot) = $0 else {
                throw PeerCallError.malformed("a response to another request")
            }
            return try await merge(snapshot, holder)
        }
    }

    private func merge(_ snapshot: TrackedMount.Snapshot?, _ holder: PeerID) async throws -> Bool {
        guard let snapshot, source.allowsSecrets || !snapshot.vector.isSecret else { return false }
        let line = "cache mount \(mount.state.id): merging the changes of \(mounts.dialer.name(of: holder))"
        progress(.started(line))
        defer {
            progress(.done(line))
            mounts.jobs.start { [mounts] in await mounts.cleanUpInBackground() }
        }
        try await mount.withExclusiveAccess {
            guard !mount.state.vector.covers(snapshot.vector) else { return }
            try await restoreIfNeeded()
            await snapshotter.flushJournal(of: mount)
            let state = mount.state
            let isSaved =
                state.snapshot == nil ? !mount.directory.exists : !state.hasUnsavedWrites && state.steps.isEmpty
            let inodes = isSaved ? [] : try await mounts.saveLocked(mount)
            if snapshot.vector.isSecret {
                mount.change { $0.isSecret = true }
                mounts.propagateSecrets()
            }
            try await snapshotter.merge(
                snapshot.layer, from: [holder], into: mount, guarded: ContinuousClock.now < lockDeadline ? inodes : [])
            mounts.boundDigests(keeping: mount)
        }
        return true
    }
}
