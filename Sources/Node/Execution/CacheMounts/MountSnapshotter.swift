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
        let held = LayerPins(snapshots)
        defer { held.release() }
        let (previous, state, snapshots, limit) = (mount.snapshot(pinnedIn: held), mount.state, snapshots, limit)
        let time = state.writers > 0 ? UnixTime.milliseconds : state.written
        await disk.reclaimSpace()
        let (snapshot, scan) = try await Self.runCancellable { isStopped in
            try snapshots.withScratchDirectory { spool -> (TrackedMount.Snapshot?, DirectoryScan) in
                let scan = try DirectoryScan(
                    of: mount.directory.path, known: previous == nil ? FileDigests() : state.digests,
                    spool: state.writers > 0 ? spool : nil, bytesMax: limit, entriesMax: Self.entriesMax,
                    isStopped: isStopped)
                var replica = try load(previous)
                let old = replica.entries
                // Read after the scan, because a running step may have seen a secret meanwhile.
                let isSecret = mount.state.isSecret
                let stamp = state.vector.nextStamp(
                    writer: WriteStamp.writer(state.writer, isSecret: isSecret), unixMilliseconds: time,
                    scope: state.scope)
                let becomesSecret = isSecret && !replica.vector.isSecret
                guard replica.record(scan.manifest, at: isInitial ? .initial : stamp, always: becomesSecret) else {
                    return (previous, scan)
                }
                try checkSpace(for: Self.contents(of: scan.manifest.entries, missingIn: old).values.reduce(0, +))
                replica.sources = state.sources
                let layer = try snapshots.store(
                    replica, from: previous.map { [$0.layer.id] } ?? [], and: scan, isStopped: isStopped)
                guard held.hold([layer.id]) else { throw SnapshotError.unknownLayer(layer.id) }
                return (TrackedMount.Snapshot(layer: layer, vector: replica.vector), scan)
            }
        }
        mount.change { ($0.snapshot, $0.saved, $0.digests, $0.failure) = (snapshot, state.ended, scan.digests, nil) }
        // If the directory was removed meanwhile, the layer may lack files and must not be used as a snapshot.
        if let snapshot, mount.state.isRemoved { layers.discard(snapshot.layer.id) }
        return scan.inodes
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
                merged, from: (previous.map { [$0.layer.id] } ?? []) + fetched, and: nil, isStopped: isStopped)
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
