internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Gossip
internal import Logging
internal import Snapshots
internal import Solver
internal import Tasks
internal import Transfer
internal import Worker

/// Commits the writes to a cache mount's directory, with optimistic concurrency control: the first replica to commit
/// wins, and the steps whose writes conflict with its writes run again (docs/dev/decisions/002-cache-mounts.md).
///
/// Writes cannot be attributed to the steps that share a directory, and a step may rely on the files of a neighbour. So a
/// commit includes what running steps have written so far, and the directory is committed again as they continue.
struct MountCommit: Sendable {
    /// The minimum interval at which unfinished files are checked.
    private static let watchInterval = Duration.seconds(1)

    let mounts: ClusterMounts
    let mount: TrackedMount

    /// The other replicas of the mount.
    private struct Others: Sendable {
        /// Those with writes that the directory lacks.
        var replicas: [MountReplica] = []
        /// The paths of the first part of a running step's writes, which are committed already.
        var partial: [[UInt8]] = []
    }

    private enum Verdict {
        /// The writes are committed or discarded.
        case decided
        case valid(MountDraft)
        /// They could conflict with the rest of the writes of a step whose first part can no longer be discarded.
        case premature(MountDraft)
    }

    /// Commits the writes of the steps that have ended, or discards them, and tells those steps.
    ///
    /// `commits` are for all mounts of a step, in the order of their locks: a step that runs again must not find its
    /// writes in some of them. `lost` gets the first conflict of that step. With `evenIfRunning`, the writes are also
    /// committed if no step has ended.
    static func run(
        _ commits: [MountCommit], lost: Promise<CacheMountConflict> = Promise(), evenIfRunning: Bool = false
    ) async {
        let drafts = await commits.concurrentMap { try? await $0.begin(evenIfRunning) }
        var pending = zip(commits, drafts).compactMap { commit, draft in draft.map { (commit: commit, draft: $0) } }
        let deadline = ContinuousClock.now + MountSync.fileLockTimeout
        while (try? await decide(&pending, lost, evenIfRunning, waits: .now < deadline && !evenIfRunning)) == false {
            guard (try? await Task.sleep(for: watchInterval)) != nil else { break }
        }
        for commit in commits {
            // A failed snapshot is in the mount's state. A node that stops discards what it has not committed.
            let mount = commit.mount
            if Task.isCancelled { mount.finish(mount.state.steps.filter(\.hasEnded), with: CancellationError()) }
            await commit.mounts.cleanUpInBackground()
        }
    }

    /// Commits writes that cannot conflict, and returns the others.
    private func begin(_ evenIfRunning: Bool) async throws -> MountDraft? {
        try await mount.withExclusiveAccess {
            guard let draft = try await scan(evenIfRunning) else { return nil }
            guard !draft.mayConflict || !mounts.isExchanged(mount.state.id) else { return draft }
            try await accept(draft)
            return nil
        }
    }

    /// Commits all drafts or none, under their write locks; returns false if that has to wait for a running step.
    ///
    /// - Throws: `CancellationError`.
    private static func decide(
        _ pending: inout [(commit: MountCommit, draft: MountDraft)], _ lost: Promise<CacheMountConflict>,
        _ evenIfRunning: Bool, waits: Bool
    ) async throws -> Bool {
        var releases: [@Sendable () -> Void] = []
        defer { for release in releases { release() } }
        for (commit, _) in pending where lost.outcome == nil {
            let (unlock, once) = (
                try await commit.mounts.acquireWriteLock(of: commit.mount, joinsLate: true), Promise<Void>()
            )
            releases.append { if once.fulfil(()) { unlock() } }
        }
        // The last mount is committed with its check, and the others afterwards.
        var checked: [(index: Int, others: Others)] = []
        for index in pending.indices where lost.outcome == nil {
            let (commit, draft) = pending[index]
            var others = try await commit.findOthers()
            if !waits { others.partial = [] }
            let release = index == pending.count - 1 ? releases[index] : nil
            switch try? await commit.validate(draft, against: others, evenIfRunning, thenAccept: release) {
            case .premature(let draft):
                pending[index].draft = draft
                return false
            case .valid(let draft):
                pending[index].draft = draft
                checked.append((index, Others(replicas: others.replicas)))
            case .decided, nil: break
            }
        }
        for (index, others) in checked where lost.outcome == nil {
            let (commit, draft) = pending[index]
            _ = try? await commit.validate(draft, against: others, evenIfRunning, thenAccept: releases[index])
        }
        guard case .success(let conflict) = lost.outcome else { return true }
        for (commit, draft) in pending {
            try await commit.mount.withExclusiveAccess {
                let ended = commit.mount.state.steps.filter { step in
                    step.hasEnded && draft.steps.contains { $0.matches(step.use) }
                }
                if !ended.isEmpty, await !commit.discard(conflict) { commit.mount.commit(ended) }
            }
        }
        return true
    }

    /// Returns the uncommitted writes; nil if the steps that have ended are finished without a check.
    private func scan(_ evenIfRunning: Bool) async throws -> MountDraft? {
        let state = mount.state
        let ended = state.steps.filter(\.hasEnded)
        guard !ended.isEmpty || (evenIfRunning && state.writers > 0) else { return nil }
        if let conflict = state.conflict {
            try? await mounts.snapshotter.removeLocks(of: mount)
            mount.finish(ended, with: conflict)
            return nil
        }
        // Without a snapshot of the earlier writes, these cannot be told from them, nor discarded.
        guard state.isRecorded else {
            mount.commit(ended)
            try await mounts.saveLocked(mount)
            return nil
        }
        do {
            return try await mounts.reportingFailure(of: mount) { try await mounts.snapshotter.draft(of: mount) }
        } catch {
            if !Task.isCancelled { mount.commit(ended) }
            throw error
        }
    }

    /// Checks a draft, and discards it if it conflicts; the caller holds the write lock.
    ///
    /// With `release`, a valid draft is accepted. Other commits then wait for the decision, not for the snapshot.
    private func validate(
        _ first: MountDraft, against others: Others, _ evenIfRunning: Bool, thenAccept release: (@Sendable () -> Void)?
    ) async throws -> Verdict {
        try await mount.withExclusiveAccess {
            guard var draft = mount.state.accesses == first.access + 1 ? first : try await scan(evenIfRunning) else {
                return .decided
            }
            draft.access = mount.state.accesses
            let (merged, holders) = (draft.steps.flatMap(\.merged), draft.steps.filter(\.holdsWriteLock))
            let needsCheck = !others.replicas.isEmpty || !others.partial.isEmpty || !merged.isEmpty || !holders.isEmpty
            // If the snapshot is corrupt, storing the draft fails too and repairs it.
            if needsCheck, let applied = try? await mounts.snapshotter.apply(draft, to: mount) {
                draft.applied = applied
                let path = try await BlockingThread.run {
                    applied.conflict(with: others.replicas, mergedMeanwhile: merged)
                }
                if let path, await discard(CacheMountConflict(id: mount.state.id, path: path)) { return .decided }
                // Two directories with such steps would wait for each other.
                if mount.state.partial.isEmpty, applied.rewritesAbove(others.partial) { return .premature(draft) }
                if applied.writes.hasRewrites { mounts.noteConflicts(of: holders, in: mount) }
            }
            guard let release else { return .valid(draft) }
            try await accept(draft, then: release)
            return .decided
        }
    }

    /// Asks this node and the mount's holders; replicas that cannot be read are left to the check at the next merge.
    private func findOthers() async throws -> Others {
        let (key, generation) = (mount.directory.key, mount.state.generation)
        let statuses = await mounts.findHolders(of: key).statuses
        for other in mounts.replicas(of: key) where other !== mount { await mounts.save(other) }
        let holders = (statuses + [(mounts.dialer.selfID, mounts.status(of: key))])
            .compactMap { node, status in status.map { (node: node, status: $0) } }
            .filter { $0.status.generation.id == generation.id }
            .sorted { $0.status.vector.latest > $1.status.vector.latest }
        let sync = MountSync(mount, of: mounts)
        var (seen, replicas) = (mount.state.vector, [MountReplica]())
        for (node, status) in holders {
            for _ in 0..<MountSync.snapshotsMax where !seen.covers(status.vector) {
                let replica = try? await sync.withSnapshot(of: node, beyond: seen) { snapshot in
                    try await mounts.snapshotter.open(snapshot.layer, from: node) { $0.replica }
                }
                guard let replica else { break }
                replicas.append(replica)
                seen = seen.merging(replica.vector)
            }
        }
        try Task.checkCancellation()
        return Others(replicas: replicas, partial: holders.flatMap(\.status.partialPaths))
    }

    /// Commits a draft, and then stores it; later requests for the snapshot wait for that.
    private func accept(_ draft: MountDraft, then release: () -> Void = {}) async throws {
        if !draft.lockedFiles.isEmpty, draft.mayConflict { mount.noteFileLocks(draft.lockedFiles) }
        var draft = draft
        draft.ended += 1
        mount.commit(draft.steps)
        release()
        try await mounts.saveLocked(mount, draft)
    }

    /// Discards the uncommitted writes: the directory is restored once its steps have ended, and they run again.
    ///
    /// Returns false if the committed writes cannot be saved. The caller must have exclusive access to the mount.
    func discard(_ conflict: CacheMountConflict) async -> Bool {
        await mounts.snapshotter.flushJournal(of: mount)
        let state = mount.state
        guard state.isRecorded, !state.hasUnsavedWrites else { return false }
        mounts.logger.info(
            "concurrent steps conflict in a cache mount; those of this replica run again",
            metadata: ["id": "\(conflict.id)", "path": "/\(conflict.path)"])
        mounts.shelf.close(mount.directory)
        mount.change { ($0.conflict, $0.needsRestore, $0.journal) = (conflict, true, nil) }
        mount.clearFileLocks()
        let ended = mount.state.steps.filter(\.hasEnded)
        mounts.noteConflicts(of: state.writers == 1 ? state.steps.filter(\.use.writes) : ended, in: mount)
        try? await mounts.snapshotter.removeLocks(of: mount)
        mount.finish(ended, with: conflict)
        return true
    }

    /// Commits again whenever running steps have released their file locks or removed a file that a snapshot has.
    ///
    /// It takes a tenth of a CPU at most, and ends when the snapshot has no unfinished files.
    func watchUnfinishedFiles() async {
        var interval = Self.watchInterval
        while (try? await Task.sleep(for: interval)) != nil {
            if let locks = mount.state.fileLocks, locks.deadline < .now { mount.clearFileLocks() }
            guard mount.continuesWatching() else { return }
            let (state, path, start) = (mount.state, mount.directory.path, ContinuousClock.now)
            let hasAdvanced = try? await BlockingThread.run {
                guard let locks = state.fileLocks else {
                    return !FilesInUse.missing(among: state.unfinished, in: path).isEmpty
                }
                return FilesInUse.locked.isDisjoint(with: locks.inodes)
            }
            if hasAdvanced == true { await Self.run([self], evenIfRunning: true) }
            interval = min(max(Self.watchInterval, (.now - start) * 10), MountSync.followIntervalMax)
        }
    }
}

/// The uncommitted writes to a cache mount's directory.
struct MountDraft: Sendable {
    /// A snapshot's replica with a journal and a draft applied to it.
    struct Applied: Sendable {
        var replica: MountReplica
        /// The entries of the snapshot.
        var old: [LayerEntry]
        var hasChanged = false
        /// The writes of the last scan.
        var writes = MountWrites()
        /// The paths that the last scan added, if steps were still running.
        var added: [[UInt8]] = []

        /// Whether it rewrites a file in a directory that contains one of `paths`.
        func rewritesAbove(_ paths: [[UInt8]]) -> Bool {
            let directories = Set(writes.replacedPaths.filter { replica[$0] != nil }.map(LayerEntry.parent))
            return paths.contains { path in
                sequence(first: path) { $0.isEmpty ? nil : LayerEntry.parent(of: $0) }.contains(
                    where: directories.contains)
            }
        }

        /// Returns a path at which it conflicts with other replicas, or with what was merged while its steps ran.
        func conflict(with others: [MountReplica], mergedMeanwhile merged: [MountWrites]) -> [UInt8]? {
            for other in others {
                let theirs = other.writes(unseenBy: replica.vector)
                if let path = replica.writes(unseenBy: other.vector).conflict(with: theirs) { return path }
            }
            return merged.lazy.compactMap { writes.conflict(with: $0) }.first
        }
    }

    let entry: MountJournal.Entry
    /// The steps that had ended before the scan.
    let steps: [TrackedMount.Step]
    /// The number of the exclusive access in which it was made; it is outdated after another one.
    var access: Int
    /// The number of commits that it contains.
    var ended: Int
    /// The mount's journal with this entry; nil if the writes need a snapshot.
    var journal: MountJournal?
    /// The directory as it was scanned; nil if steps were running.
    var status: TreeStatus?
    /// The mount's files on which a running step held an exclusive lock during the scan.
    var lockedFiles = FilesInUse.Inodes()
    /// Computed for a snapshot at once, and for a journal entry only if another replica has new writes.
    var applied: Applied?

    /// Whether it changes more than the entries of a content-addressed cache.
    var mayConflict: Bool {
        if let applied { return !applied.writes.isEmpty }
        let paths = (entry.scan.paths ?? []).subtracting([[]])
        let parents = Set(paths.map(LayerEntry.parent))
        return paths.contains {
            !parents.contains($0)
                && (!CacheEntryName.isEntry($0) || entry.scan.manifest.entry(at: $0)?.isDirectory == true)
        }
    }
}
