internal import ClusterCache
internal import ClusterModel
internal import Files
internal import OCI
internal import Snapshots
internal import Synchronization
internal import Tasks
internal import Transfer
internal import Worker

/// Takes snapshots of cache mount directories, and merges other replicas into them.
///
/// The caller of a method that takes a mount must have exclusive access to it.
struct MountSnapshotter: Sendable {
    /// The maximum number of entries in a snapshot.
    ///
    /// Each takes a few hundred bytes of memory while it is saved or merged.
    static let entriesMax = 500_000
    /// A snapshot may take at most the disk size divided by this, because a merge stores its content up to four times.
    static let diskDivisor: Int64 = 8

    /// Another replica's snapshot, of which only the index has been fetched.
    struct OpenSnapshot: Sendable {
        let replica: MountReplica
        /// Returns a layer with the selected files, which is pinned while the snapshot is open.
        let fetch: @Sendable (_ isSelected: ([UInt8], ChunkedContent) -> Bool) async throws -> Digest
    }

    /// A replica exceeds this node's size limit or free space.
    struct NoSpace: Error, CustomStringConvertible {
        let description: String
    }

    var fetcher: LayerFetcher
    let disk: GarbageCollector
    let layers: MountSnapshotLayers
    /// The maximum size of a snapshot, regardless of the disk.
    let bytesMax: Int64

    private var snapshots: SnapshotStore { fetcher.snapshots }

    /// The maximum size of a snapshot that this node creates or accepts.
    var limit: Int64 { min(bytesMax, (FileSystem.space(at: snapshots.root)?.total ?? .max) / Self.diskDivisor) }

    // MARK: Snapshots

    /// Scans the changes of a directory since its last commit, even while steps write to it.
    ///
    /// `isInitial` means that the directory has only its initial content, which any write to any replica supersedes.
    func draft(of mount: TrackedMount, isInitial: Bool = false, allowsJournal: Bool = true) async throws -> MountDraft {
        await disk.reclaimSpace()
        var state = mount.state
        if allowsJournal, let journal = state.journal, state.isRecorded, state.runningWriters == 0 {
            // The snapshot that replaces a failed entry reports the error.
            let next = try? await BlockingThread.runCancellable { isStopped in
                try journal.appending(status(of: mount, isStopped), of: mount, in: snapshots, isStopped: isStopped)
            }
            if let next, let entry = next.entries.last {
                return MountDraft(
                    entry: entry, steps: state.steps.filter(\.hasEnded), access: state.accesses, ended: state.ended,
                    journal: next)
            }
        }
        await flushJournal(of: mount)
        state = mount.state
        var draft = try await BlockingThread.runCancellable { [state, limit] isStopped in
            let hasWriters = state.runningWriters > 0
            let (spool, locked) = hasWriters ? (try ScratchDirectory(in: snapshots), FilesInUse.locked) : (nil, [])
            let status = hasWriters ? nil : try? self.status(of: mount, isStopped)
            let scan = try DirectoryScan(
                of: mount.directory.path, known: state.snapshot == nil ? FileDigests() : state.digests,
                spool: spool?.path, bytesMax: limit, entriesMax: Self.entriesMax, isStopped: isStopped)
            // The mark is read after the scan, because a running step may have seen a secret meanwhile.
            let entry = MountJournal.Entry(
                scan: scan, time: isInitial ? nil : hasWriters ? UnixTime.milliseconds : state.written,
                mark: mount.state.mark, unfinished: state.unfinished, hasWriters: hasWriters, spool: spool)
            return MountDraft(
                entry: entry, steps: state.steps.filter(\.hasEnded), access: state.accesses, ended: state.ended,
                status: status,
                lockedFiles: hasWriters ? locked.union(FilesInUse.locked).intersection(scan.inodes) : [])
        }
        draft.applied = try await apply(draft, to: mount)
        return draft
    }

    /// Returns the replica that the mount would have after the commit of a draft.
    func apply(_ draft: MountDraft, to mount: TrackedMount) async throws -> MountDraft.Applied {
        if let applied = draft.applied { return applied }
        let held = LayerPins(snapshots)
        defer { held.release() }
        let (previous, state) = (mount.snapshot(pinnedIn: held), mount.state)
        return try await BlockingThread.run { try apply(draft.journal?.entries ?? [draft.entry], to: previous, state) }
    }

    /// Stores a committed draft, in the journal or as a snapshot.
    func save(_ draft: MountDraft, of mount: TrackedMount) async throws {
        if let journal = draft.journal { return mount.change { $0.journal = journal } }
        let held = LayerPins(snapshots)
        defer { held.release() }
        let applied = try await apply(draft, to: mount)
        let (previous, state) = (mount.snapshot(pinnedIn: held), mount.state)
        let began = draft.steps.map(\.beganUnixNanoseconds).min() ?? .max
        let candidates =
            draft.entry.hasWriters ? applied.added + applied.writes.replacedPaths : []
        let partial = try await BlockingThread.runPooled {
            FilesInUse.changed(before: began, among: candidates, in: mount.directory.path)
        }
        // Before the snapshot can be requested, so that whoever merges it also waits for the rest.
        mount.change { state in
            for index in state.steps.indices where state.steps[index].use.writes {
                let remaining = state.steps[index].unfinished.filter { applied.replica[$0] != nil }
                state.steps[index].unfinished = remaining.union(applied.added)
                guard state.steps[index].beganUnixNanoseconds < began else { continue }
                let kept = state.steps[index].partial.union(partial).filter { applied.replica[$0] != nil }
                state.steps[index].partial = Set(kept.prefix(MountStatus.partialPathsMax))
            }
        }
        let snapshot = try await BlockingThread.runCancellable { isStopped in
            try store(applied, of: [draft.entry.scan], after: previous, state, pinnedIn: held, isStopped)
        }
        adopt(snapshot, in: mount, status: draft.status, ended: draft.ended, digests: draft.entry.scan.digests)
        withExtendedLifetime(draft) {}
    }

    /// Removes from the snapshot the locks that steps whose writes are discarded have released.
    ///
    /// Otherwise these steps would wait for their own locks when they run again.
    func removeLocks(of mount: TrackedMount) async throws {
        let held = LayerPins(snapshots)
        defer { held.release() }
        let state = mount.state
        guard state.hasUnfinishedFiles, let previous = mount.snapshot(pinnedIn: held) else { return }
        let snapshot = try await BlockingThread.runCancellable { isStopped in
            let replica = try load(previous)
            var applied = MountDraft.Applied(replica: replica, old: replica.entries)
            applied.hasChanged = try applied.replica.removeLocks(
                among: FilesInUse.missing(among: state.unfinished, in: mount.directory.path),
                at: Self.nextStamp(of: replica, state, at: UnixTime.milliseconds, isSecret: state.mark.isSecret))
            return try store(applied, of: [], after: previous, state, pinnedIn: held, isStopped)
        }
        adopt(snapshot, in: mount, status: nil, ended: state.saved, digests: FileDigests())
    }

    /// Turns the journal's entries into a snapshot, without reading the directory.
    ///
    /// If that fails, the journal is dropped, and its writes remain unsaved.
    func flushJournal(of mount: TrackedMount) async {
        let held = LayerPins(snapshots)
        defer { held.release() }
        let state = mount.state
        guard let journal = state.journal, !journal.entries.isEmpty else { return }
        do {
            guard let previous = mount.snapshot(pinnedIn: held) else { throw SnapshotError.unknownLayer(journal.base) }
            await disk.reclaimSpace()
            let snapshot = try await BlockingThread.runCancellable { isStopped in
                try store(
                    apply(journal.entries, to: previous, state), of: journal.entries.map(\.scan), after: previous,
                    state,
                    pinnedIn: held, isStopped)
            }
            adopt(snapshot, in: mount, status: journal.status, ended: journal.ended, digests: state.digests)
        } catch {
            if !Task.isCancelled { mount.change { $0.journal = nil } }
        }
    }

    private func status(of mount: TrackedMount, _ isStopped: @escaping @Sendable () -> Bool) throws -> TreeStatus {
        try TreeStatus(
            of: mount.directory.path, after: mount.state.journal?.status, bytesMax: limit, entriesMax: Self.entriesMax,
            isStopped: isStopped)
    }

    /// Applies scans in order to a snapshot.
    private func apply(
        _ entries: [MountJournal.Entry], to previous: TrackedMount.Snapshot?, _ state: TrackedMount.State
    ) throws -> MountDraft.Applied {
        var replica = try load(previous)
        var applied = MountDraft.Applied(replica: MountReplica(), old: replica.entries)
        var (vector, before) = (replica.vector, MountReplica?.none)
        for entry in entries {
            let stamp = entry.time.map { Self.nextStamp(of: replica, state, at: $0, isSecret: entry.mark.isSecret) }
            (vector, before) = (replica.vector, entry.hasWriters ? replica : nil)
            let hasChanged = replica.record(
                entry.scan.manifest, only: entry.scan.paths, at: stamp ?? .initial,
                always: !replica.vector.mark.covers(entry.mark), unfinished: entry.unfinished,
                read: entry.scan.content)
            if hasChanged, stamp != nil { replica.add(entry.mark) }
            applied.hasChanged = applied.hasChanged || hasChanged
        }
        (applied.replica, applied.writes) = (replica, replica.writes(unseenBy: vector))
        applied.added = before.map(replica.paths(addedTo:)) ?? []
        return applied
    }

    private static func nextStamp(
        of replica: MountReplica, _ state: TrackedMount.State, at time: UInt64, isSecret: Bool
    ) -> WriteStamp {
        replica.vector.nextStamp(
            writer: WriteStamp.writer(state.writer, isSecret: isSecret), unixMilliseconds: time, scope: state.scope)
    }

    /// Stores a changed replica, whose new files are in `scans`.
    private func store(
        _ applied: MountDraft.Applied, of scans: [DirectoryScan], after previous: TrackedMount.Snapshot?,
        _ state: TrackedMount.State, pinnedIn held: LayerPins, _ isStopped: @escaping @Sendable () -> Bool
    ) throws -> TrackedMount.Snapshot? {
        guard applied.hasChanged else {
            return previous.map { TrackedMount.Snapshot(layer: $0.layer, vector: $0.vector) }
        }
        let missing = Self.contents(of: scans.flatMap(\.manifest.entries), missingIn: applied.old)
        try checkSpace(for: missing.values.reduce(0, +))
        var replica = applied.replica
        replica.sources = state.sources
        let layer = try snapshots.store(
            replica, from: scans, isStopped: isStopped)
        guard held.hold([layer.id]) else { throw SnapshotError.unknownLayer(layer.id) }
        return TrackedMount.Snapshot(layer: layer, vector: replica.vector)
    }

    /// Gives a mount a snapshot with `ended` commits; `status` describes the directory that it is equal to.
    private func adopt(
        _ snapshot: TrackedMount.Snapshot?, in mount: TrackedMount, status: TreeStatus?, ended: Int,
        digests: FileDigests
    ) {
        mount.change {
            ($0.snapshot, $0.saved, $0.digests, $0.failure, $0.journal) = (snapshot, ended, digests, nil, nil)
            guard let snapshot, let status else { return }
            $0.journal = MountJournal(base: snapshot.layer.id, status: status, ended: ended)
        }
        // If the directory was removed meanwhile, the layer may lack files and must not be used as a snapshot.
        if let snapshot, mount.state.isRemoved { layers.discard(snapshot.layer.id) }
    }

    /// Restores a directory from its snapshot, after a conflict, a crash, a reboot or a manual deletion.
    func restore(_ mount: TrackedMount) async throws {
        let held = LayerPins(snapshots)
        defer { held.release() }
        guard let layer = mount.snapshot(pinnedIn: held)?.layer.id else { return }
        let digests = try await BlockingThread.runCancellable { [snapshots] isStopped in
            try mount.directory.update { path, staging in
                let found = try DirectoryScan(of: path, known: mount.state.digests, isStopped: isStopped)
                var digests = found.digests
                digests.add(
                    try snapshots.patch(
                        path, from: found.manifest.entries, to: layer, staging: staging, isStopped: isStopped))
                return digests
            }
        }
        mount.change { ($0.digests, $0.needsRestore) = (digests, false) }
    }

    // MARK: Merges

    /// Runs `body` with the snapshot of another replica, local or at `holder`.
    ///
    /// - Throws: `NoSpace`, `LayersUnavailable`, `SnapshotError`.
    func open<Value>(
        _ other: LayerDescriptor, from holder: PeerID, _ body: (OpenSnapshot) async throws -> Value
    ) async throws -> Value {
        guard other.bytes <= limit else {
            throw NoSpace(description: "it has \(other.bytes) bytes, and this node's limit is \(limit)")
        }
        let held = LayerPins(snapshots)
        let temporary = Mutex<[Digest]>([])
        defer {
            held.release()
            for layer in temporary.withLock({ $0 }) { layers.discard(layer) }
        }
        let isLocal = held.hold([other.id])
        let whole =
            isLocal ? try snapshots.manifest(of: other.id) : try await fetcher.manifest(of: other, from: [holder])
        @Sendable func fetch(_ isSelected: ([UInt8], ChunkedContent) -> Bool) async throws -> Digest {
            guard !isLocal else { return other.id }
            let part = try PartialLayer(of: whole, files: isSelected)
            temporary.withLock { $0.append(part.manifest.id) }
            try await fetcher.pull(part, from: [holder])
            guard held.hold([part.manifest.id]) else { throw LayersUnavailable(layer: other.id, holdersTried: 1) }
            return part.manifest.id
        }
        let index = try await fetch { path, _ in path == MountReplica.indexName }
        let replica = try await BlockingThread.run { try snapshots.replica(of: whole, indexIn: index) }
        return try await body(OpenSnapshot(replica: replica, fetch: fetch))
    }

    /// Returns the replica in a mount's snapshot.
    func committedReplica(of mount: TrackedMount) async throws -> MountReplica {
        let held = LayerPins(snapshots)
        defer { held.release() }
        let snapshot = mount.snapshot(pinnedIn: held)
        return try await BlockingThread.run { try load(snapshot) }
    }

    /// Merges another replica into a directory and its snapshot, whose replica is `own`.
    ///
    /// `current` has the uncommitted writes too. If the replicas conflict, the result has the files of `winner` alone.
    /// - Throws: `NoSpace`, `LayersUnavailable`, `SnapshotError`.
    func merge(
        _ other: OpenSnapshot, into mount: TrackedMount, own: MountReplica, current: MountReplica? = nil,
        winner: MountReplica? = nil
    ) async throws {
        let (held, snapshots, state) = (LayerPins(snapshots), snapshots, mount.state)
        var stored: Digest?
        defer {
            held.release()
            if let stored, stored != mount.state.snapshot?.layer.id { layers.discard(stored) }
        }
        _ = mount.snapshot(pinnedIn: held)
        let (old, merged, missing) = try await BlockingThread.run {
            var merged = own.merging(other.replica)
            if let winner {
                let stamp = Self.nextStamp(of: merged, state, at: UnixTime.milliseconds, isSecret: state.mark.isSecret)
                _ = merged.record(try LayerManifest(entries: winner.entries), at: stamp, always: true)
            }
            // A patch leaves alone what differs from `old`, but a file that a step has only touched must be replaced.
            let old = own.entries.map { entry in
                let file = entry.linkTarget.flatMap { own[$0] } ?? entry
                guard let touched = current?[entry.path], touched.kind == entry.kind, !entry.isDirectory,
                    current?[file.path]?.kind == file.kind, merged[file.path]?.kind != file.kind
                else { return entry }
                return touched
            }
            return (old, merged, Self.contents(of: merged.entries, missingIn: old))
        }
        // The content is stored in both the layer and the directory.
        let bytes = 2 * missing.values.reduce(0, +)
        await disk.reclaimSpace(for: bytes)
        try checkSpace(for: bytes)
        if !missing.isEmpty { _ = try await other.fetch { missing[$1] != nil } }
        let layer = try await BlockingThread.runCancellable { isStopped in
            try snapshots.store(
                merged, from: [], isStopped: isStopped)
        }
        stored = layer.id
        guard held.hold([layer.id]) else { throw SnapshotError.unknownLayer(layer.id) }
        let isDiscarded = state.conflict != nil
        mount.change {
            $0.needsRestore = isDiscarded || ($0.snapshot != nil && $0.writers == 0 && !$0.hasUnsavedWrites)
        }
        let digests = try await BlockingThread.runCancellable { isStopped in
            try mount.directory.update {
                try snapshots.patch($0, from: old, to: layer.id, staging: $1, isStopped: isStopped)
            }
        }
        mount.change {
            ($0.snapshot, $0.needsRestore) = (TrackedMount.Snapshot(layer: layer, vector: merged.vector), isDiscarded)
            $0.digests.add(digests)
            $0.sources.merge(merged.sources)
        }
    }

    /// Whether a local layer differs from its manifest; it is then quarantined, so that no later one shares the damage.
    func isDamaged(_ layer: Digest) async -> Bool {
        (try? await fetcher.integrity.verify([layer])) != true
    }

    private func load(_ snapshot: TrackedMount.Snapshot?) throws -> MountReplica {
        guard let layer = snapshot?.layer.id else { return MountReplica() }
        return try snapshots.replica(of: snapshots.manifest(of: layer), indexIn: layer)
    }

    /// Returns the file contents in `entries` that `old` lacks, with their sizes.
    private static func contents(of entries: [LayerEntry], missingIn old: [LayerEntry]) -> [ChunkedContent: Int64] {
        var missing: [ChunkedContent: Int64] = [:]
        for entry in entries { if case .file(let size, let content) = entry.kind { missing[content] = size } }
        for entry in old { if case .file(_, let content) = entry.kind { missing[content] = nil } }
        return missing
    }

    /// Requires a replica to leave as much free space as it takes, because steps have priority on the disk.
    private func checkSpace(for bytes: Int64) throws {
        guard let free = FileSystem.space(at: snapshots.root)?.free, bytes > free / 2 else { return }
        throw NoSpace(description: "a replica needs \(bytes) bytes, and the disk has only \(free) free")
    }
}
