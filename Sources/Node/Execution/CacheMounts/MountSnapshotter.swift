internal import ClusterCache
internal import ClusterModel
internal import Files
internal import Glibc
internal import Interfaces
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
    /// The maximum size of `/proc/locks` that is read: about 250,000 locks.
    private static let lockListBytesMax = 16 << 20

    /// A merge would replace files under a running step that holds a file lock in the mount.
    struct Locked: Error {
        /// The device and inode numbers of the mount's files.
        let inodes: Set<SIMD2<UInt64>>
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

    /// Saves the changes of a directory since its last snapshot, even while steps write to it.
    ///
    /// `isInitial` means that the directory has only its initial content, which any write to any replica supersedes.
    /// Returns the device and inode numbers of its files.
    @discardableResult
    func save(_ mount: TrackedMount, isInitial: Bool = false) async throws -> Set<SIMD2<UInt64>> {
        await flushJournal(of: mount)
        let held = LayerPins(snapshots)
        defer { held.release() }
        let (previous, state, snapshots, limit) = (mount.snapshot(pinnedIn: held), mount.state, snapshots, limit)
        let time = state.writers > 0 ? UnixTime.milliseconds : state.written
        await disk.reclaimSpace()
        let (snapshot, scan, status) = try await Self.runCancellable { isStopped in
            try snapshots.withScratchDirectory { spool -> (TrackedMount.Snapshot?, DirectoryScan, TreeStatus?) in
                let status = state.writers > 0 ? nil : try? self.status(of: mount, isStopped)
                let scan = try DirectoryScan(
                    of: mount.directory.path, known: previous == nil ? FileDigests() : state.digests,
                    spool: state.writers > 0 ? spool : nil, bytesMax: limit, entriesMax: Self.entriesMax,
                    isStopped: isStopped)
                // `isSecret` is read after the scan, because a running step may have seen a secret meanwhile.
                let entry = MountJournal.Entry(scan: scan, time: isInitial ? nil : time, isSecret: mount.state.isSecret)
                return (try store([entry], after: previous, state, pinnedIn: held, isStopped), scan, status)
            }
        }
        adopt(snapshot, in: mount, status: status, ended: state.ended, digests: scan.digests)
        return scan.inodes
    }

    /// Adds the writes of finished steps to the mount's journal; returns false if they need a snapshot instead.
    func appendToJournal(of mount: TrackedMount) async -> Bool {
        let state = mount.state
        guard let journal = state.journal, state.writers == 0 else { return false }
        await disk.reclaimSpace()
        // The snapshot that replaces a failed entry reports the error.
        let next = try? await Self.runCancellable { isStopped in
            try journal.appending(status(of: mount, isStopped), of: mount, in: snapshots, isStopped: isStopped)
        }
        guard let next else { return false }
        mount.change { $0.journal = next }
        return true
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
            let snapshot = try await Self.runCancellable { isStopped in
                try store(journal.entries, after: previous, state, pinnedIn: held, isStopped)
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

    /// Applies scans in order to a snapshot, and stores the result unless nothing has changed.
    private func store(
        _ entries: [MountJournal.Entry], after previous: TrackedMount.Snapshot?, _ state: TrackedMount.State,
        pinnedIn held: LayerPins, _ isStopped: @escaping @Sendable () -> Bool
    ) throws -> TrackedMount.Snapshot? {
        var replica = try load(previous)
        let (old, scans) = (replica.entries, entries.map(\.scan))
        var hasChanged = false
        for entry in entries {
            let writer = WriteStamp.writer(state.writer, isSecret: entry.isSecret)
            let stamp = entry.time.map {
                replica.vector.nextStamp(writer: writer, unixMilliseconds: $0, scope: state.scope)
            }
            let becomesSecret = entry.isSecret && !replica.vector.isSecret
            if replica.record(entry.scan.manifest, only: entry.scan.paths, at: stamp ?? .initial, always: becomesSecret)
            {
                hasChanged = true
            }
        }
        guard hasChanged else { return previous }
        try checkSpace(for: Self.contents(of: scans.flatMap(\.manifest.entries), missingIn: old).values.reduce(0, +))
        replica.sources = state.sources
        let layer = try snapshots.store(
            replica, from: previous.map { [$0.layer.id] } ?? [], and: scans, isStopped: isStopped)
        guard held.hold([layer.id]) else { throw SnapshotError.unknownLayer(layer.id) }
        return TrackedMount.Snapshot(layer: layer, vector: replica.vector)
    }

    /// Gives a mount a snapshot with the writes of `ended` steps; `status` describes the directory that it is equal to.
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

    /// Restores a directory from its snapshot, after a reboot, an interrupted merge or a manual deletion.
    func restore(_ mount: TrackedMount) async throws {
        let held = LayerPins(snapshots)
        defer { held.release() }
        guard let layer = mount.snapshot(pinnedIn: held)?.layer.id else { return }
        let digests = try await Self.runCancellable { [snapshots] isStopped in
            try mount.directory.update { path, staging in
                let found = try DirectoryScan(of: path, known: FileDigests(), isStopped: isStopped)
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

    /// Merges the snapshot of another replica, local or from `holders`, into a directory and its snapshot.
    ///
    /// The mount's own snapshot must be up to date. `guarded` are the files whose locks delay the merge.
    /// - Throws: `Locked`, `NoSpace`, `LayersUnavailable`, `SnapshotError`.
    func merge(
        _ other: LayerDescriptor, from holders: [PeerID], into mount: TrackedMount, guarded: Set<SIMD2<UInt64>>
    ) async throws {
        guard other.bytes <= limit else {
            throw NoSpace(description: "it has \(other.bytes) bytes, and this node's limit is \(limit)")
        }
        let (held, snapshots) = (LayerPins(snapshots), snapshots)
        var temporary: [Digest] = []
        defer {
            held.release()
            for layer in temporary where layer != mount.state.snapshot?.layer.id { layers.discard(layer) }
        }
        let (previous, isLocal) = (mount.snapshot(pinnedIn: held), held.hold([other.id]))
        let whole =
            isLocal ? try snapshots.manifest(of: other.id) : try await fetcher.manifest(of: other, from: holders)
        /// Returns a pinned layer with the selected files of the other snapshot.
        func fetch(_ isSelected: ([UInt8], ChunkedContent) -> Bool) async throws -> Digest {
            guard !isLocal else { return other.id }
            let part = try PartialLayer(of: whole, files: isSelected)
            temporary.append(part.manifest.id)
            try await fetcher.pull(part, from: holders)
            guard held.hold([part.manifest.id]) else {
                throw LayersUnavailable(layer: other.id, holdersTried: holders.count)
            }
            return part.manifest.id
        }
        let index = try await fetch { path, _ in path == MountReplica.indexName }
        let (old, merged, missing) = try await BlockingThread.run { [self] in
            let own = try load(previous)
            let (old, merged) = (own.entries, own.merging(try snapshots.replica(of: whole, indexIn: index)))
            if Self.areLocked(guarded), merged.replacesFiles(of: own) { throw Locked(inodes: guarded) }
            return (old, merged, Self.contents(of: merged.entries, missingIn: old))
        }
        // The content is stored in both the layer and the directory.
        let bytes = 2 * missing.values.reduce(0, +)
        await disk.reclaimSpace(for: bytes)
        try checkSpace(for: bytes)
        let fetched = missing.isEmpty ? [] : [try await fetch { missing[$1] != nil }]
        let layer = try await Self.runCancellable { isStopped in
            try snapshots.store(
                merged, from: (previous.map { [$0.layer.id] } ?? []) + fetched, and: [], isStopped: isStopped)
        }
        temporary.append(layer.id)
        guard held.hold([layer.id]) else { throw SnapshotError.unknownLayer(layer.id) }
        mount.change { $0.needsRestore = $0.snapshot != nil && $0.writers == 0 && !$0.hasUnsavedWrites }
        let digests = try await Self.runCancellable { isStopped in
            try mount.directory.update {
                try snapshots.patch($0, from: old, to: layer.id, staging: $1, isStopped: isStopped)
            }
        }
        mount.change {
            ($0.snapshot, $0.needsRestore) = (TrackedMount.Snapshot(layer: layer, vector: merged.vector), false)
            $0.digests.add(digests)
            $0.sources.merge(merged.sources)
        }
    }

    /// Whether a process holds an exclusive lock on one of these files (proc_locks(5)).
    static func areLocked(_ inodes: Set<SIMD2<UInt64>>) -> Bool {
        guard !inodes.isEmpty,
            let list = try? FileDescriptor.open("/proc/locks", O_RDONLY).readAll(
                bytesMax: lockListBytesMax, name: "locks")
        else { return false }
        return String(decoding: list, as: UTF8.self).split(separator: "\n").contains { line in
            // 1: FLOCK  ADVISORY  WRITE 1234 fe:01:5678 0 EOF
            let fields = line.split(separator: " ").drop { $0 != "WRITE" }.dropFirst(2)
            guard let file = fields.first?.split(separator: ":"), file.count == 3,
                let major = UInt64(file[0], radix: 16),
                let minor = UInt64(file[1], radix: 16), let inode = UInt64(file[2])
            else { return false }
            // makedev(3).
            let device = (minor & 0xFF) | (major << 8) | ((minor >> 8) << 20)
            return inodes.contains([device, inode])
        }
    }

    /// Whether a local layer differs from its manifest; reads the whole layer.
    func isDamaged(_ layer: Digest) async -> Bool {
        (try? await BlockingThread.run { try LayerInspector(of: snapshots).verify(layer).isEmpty }) != true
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

    /// Runs work on a thread; its argument returns whether this task was cancelled.
    private static func runCancellable<Value: Sendable>(
        _ work: @escaping @Sendable (_ isStopped: @escaping @Sendable () -> Bool) throws -> Value
    ) async throws -> Value {
        let stop = Atomic(false)
        return try await withTaskCancellationHandler {
            try await BlockingThread.run { try work { stop.load(ordering: .relaxed) } }
        } onCancel: {
            stop.store(true, ordering: .relaxed)
        }
    }
}
