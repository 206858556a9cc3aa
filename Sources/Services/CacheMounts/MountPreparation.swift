internal import Authorization
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Foundation
internal import Interfaces
internal import Logging
internal import OCI
internal import Solver
internal import Tasks
internal import Transfer
internal import Worker

/// Prepares the directory of a cache mount for a step: updates it, and warns about writes that the step will miss.
struct MountPreparation: Sendable {
    /// Substrings of the ids of well-known caches whose tools compare content or versions, never modification times.
    private static let contentKeyedCaches = [
        "go-build", "pkg/mod", "cache/apt", "lib/apt", "cache/apk", "cache/dnf", "cache/yum", "cache/pip", "cache/uv",
        ".npm", "pnpm", "yarn", ".m2", ".gradle", ".nuget", "cargo/registry", "cargo/git", "ccache",
    ]

    /// The most snapshots from the bucket that one step waits for.
    private static let storedMergesMax = 8

    let mounts: ClusterMounts
    let mount: TrackedMount
    let use: CacheMountUse
    let context: OperationContext
    let ancestors: [AncestorMount]
    /// Whether the step holds the mount's write lock.
    let holdsWriteLock: Bool

    /// `found` is the result of this step's search.
    ///
    /// - Throws: `CancellationError`, `CacheMountConflict`, the errors of `create`, and a failure that sends the step to
    ///   another node.
    func run(_ found: FoundHolders, _ create: CacheMountPlan.Create) async throws {
        var update = MountSync(mount, of: mounts)
        (update.progress, update.warn) = (context.progress, { [self] in warn($0) })
        let isExchanged = mounts.isExchanged(use.id)
        let isStored = mounts.bucket != nil && mounts.settings.isShared(use.id)
        var unfinished = isExchanged ? try await pull(found, with: update) : []
        if isStored { try await mergeStored(of: use.scope, generation: mount.state.generation, with: update) }
        unfinished += try await inherit(with: update)
        let notice = "waiting for the cache mount \(use.id), which is being saved or merged for another step"
        try await WaitNotice.during(notice, context.progress) { isOver in
            try await mount.withExclusiveAccess {
                isOver()
                try await update.restoreIfNeeded()
                if !mount.directory.exists {
                    try await create()
                    if isExchanged || ((isStored || !ancestors.isEmpty) && use.hasInitialContent) {
                        try? await mounts.saveLocked(mount, isInitial: true)
                    }
                } else if isExchanged, !mount.state.isRecorded {
                    // The state to which the directory returns if this step's writes conflict.
                    try? await mounts.saveLocked(mount)
                }
                try Task.checkCancellation()
                if use.writes { warnOfBackdatedSources() }
                mount.change {
                    $0.steps.append(
                        TrackedMount.Step(use: use, build: context.build?.id, holdsWriteLock: holdsWriteLock))
                    guard use.writes else { return }
                    $0.written = UnixTime.milliseconds
                    $0.sources.record(use.sources, unixNanoseconds: UnixTime.now())
                }
                mounts.propagateSecrets()
            }
        }
        if mount.startsFollowing(unfinished) {
            mounts.jobs.start { [mounts, mount] in await MountSync.follow(for: mount, of: mounts) }
        }
    }

    /// Merges the writes of the mount's other replicas; returns those with unfinished files.
    private func pull(_ found: FoundHolders, with update: MountSync) async throws -> [MountSync.Followed] {
        for other in mounts.replicas(of: use.key) where other !== mount { await mounts.save(other) }
        let own = mounts.status(of: use.key)
        var holders: [(node: PeerID, status: MountStatus)] = []
        for (node, status) in found.statuses {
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
            do { try await update.pull(status.vector, from: node, or: found.skipped) } catch {
                try Task.checkCancellation()
                if error is CacheMountConflict { throw error }
                if error is MountSnapshotter.NoSpace, status.vector.covers(own.vector) {
                    try refuse(for: node, "\(error)")
                }
                warn(missing: node, error is LayersUnavailable ? "the transfer failed" : "\(error)")
            }
        }
        let hasUnfinishedSibling = mounts.replicas(of: use.key).contains { $0 !== mount && $0.state.hasUnfinishedFiles }
        // A holder may have sent a later snapshot than it had announced.
        let isAnnounced = holders.reduce(own.vector) { $0.merging($1.status.vector) }.covers(mount.state.vector)
        let nodes = holders.filter { $0.status.hasUnfinishedFiles || !isAnnounced }.map(\.node)
        return (nodes + (hasUnfinishedSibling ? [mounts.dialer.selfID] : [])).map {
            MountSync.Followed(source: update.source, holder: $0)
        }
    }

    /// Merges the writes of ancestor scopes; returns the replicas with unfinished files.
    ///
    /// A mount that `--no-cache` has reset inherits nothing. If the writes of two scopes conflict, the directory gets
    /// those of the nearest scope on whose writers the step depends, or else keeps its own.
    private func inherit(with update: MountSync) async throws -> [MountSync.Followed] {
        guard mount.state.generation == MountGeneration() else { return [] }
        var (update, unfinished, nearer) = (update, [MountSync.Followed](), [use.scope])
        let needed = use.scope.readable.first { context.dependsOnCacheMount(use.id, $0) }
        for ancestor in ancestors {
            update.replacedScopes = ancestor.scope == needed ? nearer : []
            if ancestor.holders.contains(where: { !$0.status.vector.isEmpty }) { nearer.append(ancestor.scope) }
            let allowsSecrets =
                context.build?.secretSharingScopes.contains(ancestor.scope) == true
                && mounts.settings.scopes.sharesSecretResults(of: ancestor.scope)
            update.source = MountSync.Source(
                key: ancestor.key, generation: ancestor.generation.id, allowsSecrets: allowsSecrets,
                provenSources: context.provenSources)
            guard ancestor.holders.allSatisfy({ update.source.admits($0.status.vector) }) else {
                guard !mount.directory.exists else { continue }
                warn(
                    "does not start from that of scope \(ancestor.scope), which may contain secrets, or files of a "
                        + "private source that this build does not read. Empty that mount with --no-cache, or set "
                        + "share-secret-results for that scope")
                continue
            }
            for (node, status) in ancestor.holders {
                if let failure = status.failure { warn(missing: node, failure.reason) }
                do {
                    try await update.pull(status.vector, from: node, or: ancestor.skipped)
                } catch let diverged as MountSync.Diverged {
                    warn(
                        "does not get the latest changes of scope \(ancestor.scope), which conflict with those of this "
                            + "scope at /\(String(decoding: diverged.path, as: UTF8.self))")
                    break
                } catch {
                    try Task.checkCancellation()
                    if error is CacheMountConflict { throw error }
                    warn(missing: node, error is LayersUnavailable ? "the transfer failed" : "\(error)")
                }
                if status.hasUnfinishedFiles { unfinished.append(.init(source: update.source, holder: node)) }
            }
            try await mergeStored(of: ancestor.scope, generation: ancestor.generation, with: update)
        }
        return unfinished
    }

    /// Merges the bucket's snapshots, and reports the absent nodes whose writes the step depends on and does not get.
    private func mergeStored(of scope: CacheScope, generation: MountGeneration, with update: MountSync) async throws {
        guard let bucket = mounts.bucket else { return }
        var (update, attempts) = (update, 0)
        (update.keepsHistory, update.waits) = (true, false)
        let source = update.source
        var merges = mount.state.stored[source.key] ?? StoredMount.Merges()
        let needed = context.cacheMountWriters(use.id, scope).filter {
            !mounts.dialer.isLive($0) && !generation.began(after: $1) && merges.writers[$0] ?? 0 < $1
        }
        var all = mounts.stored(use.id, in: scope)
        if !needed.allSatisfy({ write in all.contains { $0.has(write) } }) {
            await bucket.catchUp()
            all = mounts.stored(use.id, in: scope)
        }
        let stored = all.filter {
            $0.key == source.key && $0.generation.id == source.generation && source.admits($0.vector)
        }
        merges.diverged.formIntersection(stored.map(\.item.version))
        // Of conflicting snapshots, an empty directory gets the first.
        for other in stored.sorted(by: {
            (needed.count(where: $0.has), $0.vector.latest) > (needed.count(where: $1.has), $1.vector.latest)
        }) {
            if let snapshot = other.snapshot, !mount.state.vector.covers(other.vector), attempts < Self.storedMergesMax,
                !merges.diverged.contains(other.item.version), bucket.isUsable, bucket.isComplete(other.item)
            {
                attempts += 1
                do {
                    if try await update.merge(snapshot, .bucket) { bucket.use(other.item) }
                } catch is MountSync.Diverged {
                    merges.diverged.insert(other.item.version)
                } catch {
                    try Task.checkCancellation()
                    if error is CacheMountConflict { throw error }
                    warn(
                        "may lack files from the bucket: \(error is LayersUnavailable ? "the download failed" : "\(error)")"
                    )
                }
            }
            if mount.state.vector.covers(other.vector) { merges.add(other.item.writers) }
        }
        mount.change { $0.stored[source.key] = merges }
        for write in needed where merges.writers[write.key] ?? 0 < write.value {
            // The writer may have used the same id with other initial content, which is another mount.
            let keys = all.filter { $0.has(write) }.map(\.key)
            guard keys.isEmpty || keys.contains(source.key) else { continue }
            context.lacksCacheMountWrites(.bucket)
            context.lacksCacheMountWrites(write.key)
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
        context.lacksCacheMountWrites(node)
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
