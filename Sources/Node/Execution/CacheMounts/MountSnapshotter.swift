internal import Cluster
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

/// Makes snapshots of the directories of cache mounts, and merges other replicas into them.
///
/// The caller of a method that gets a mount has that mount's turn.
struct MountSnapshotter: Sendable {
    /// Names in a snapshot: each takes some hundred bytes of memory on the nodes that make and merge it.
    static let entriesMax = 500_000
    /// A snapshot takes at most this part of the disk: during a merge its content is there up to four times.
    static let diskDivisor: Int64 = 8
    /// Longest list of file locks that is read: some 250,000 locks.
    private static let lockListBytesMax = 16 << 20

    /// A merge would replace files under a running step that holds a file lock in the mount.
    struct Locked: Error {
        /// The device and inode numbers of the mount's files.
        let inodes: Set<SIMD2<UInt64>>
    }

    /// A copy does not fit this node's limit or disk.
    struct NoSpace: Error, CustomStringConvertible {
        let description: String
    }

    var fetcher: LayerFetcher
    let disk: GarbageCollector
    let layers: MountSnapshotLayers
    /// Largest snapshot, whatever the disk.
    let bytesMax: Int64

    private var snapshots: SnapshotStore { fetcher.snapshots }

    /// Largest snapshot that this node makes or takes.
    var limit: Int64 { min(bytesMax, (FileSystem.space(at: snapshots.root)?.total ?? .max) / Self.diskDivisor) }

    // MARK: Snapshots

    /// Records what has changed in a directory since its snapshot, also while steps write to it.
    ///
    /// `isInitial`: the directory has only its initial content, which every write to any replica supersedes.
    /// Returns the device and inode numbers of its files.
    @discardableResult
    func save(_ mount: TrackedMount, isInitial: Bool = false) async throws -> Set<SIMD2<UInt64>> {
        let held = LayerPins(snapshots)
        defer { held.release() }
        let (previous, state, snapshots, limit) = (mount.snapshot(pinnedIn: held), mount.state, snapshots, limit)
        let time = state.writers > 0 ? UnixTime.milliseconds : state.written
        let stamp = isInitial ? .initial : state.vector.nextStamp(writer: state.writer, unixMilliseconds: time)
        await disk.reclaimSpace()
        let (snapshot, scan) = try await Self.runCancellable { isStopped in
            try snapshots.withScratchDirectory { spool -> (TrackedMount.Snapshot?, DirectoryScan) in
                let scan = try DirectoryScan(
                    of: mount.directory.path, known: previous == nil ? FileDigests() : state.digests,
                    spool: state.writers > 0 ? spool : nil, bytesMax: limit, entriesMax: Self.entriesMax,
                    isStopped: isStopped)
                var replica = try load(previous)
                let old = replica.entries
                guard replica.record(scan.manifest, at: stamp) else { return (previous, scan) }
                try checkSpace(for: Self.contents(of: scan.manifest.entries, missingIn: old).values.reduce(0, +))
                replica.sources = state.sources
                let layer = try snapshots.store(
                    replica, from: previous.map { [$0.layer.id] } ?? [], and: scan, isStopped: isStopped)
                guard held.hold([layer.id]) else { throw SnapshotError.unknownLayer(layer.id) }
                return (TrackedMount.Snapshot(layer: layer, vector: replica.vector), scan)
            }
        }
        mount.change { ($0.snapshot, $0.saved, $0.digests, $0.failure) = (snapshot, state.ended, scan.digests, nil) }
        // If the directory was removed meanwhile, the layer may lack files, and is nobody's snapshot.
        if let snapshot, mount.state.isRemoved { layers.discard(snapshot.layer.id) }
        return scan.inodes
    }

    /// Makes a directory equal to its snapshot again: after a reboot, an interrupted merge, or its removal by hand.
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

    /// Merges the snapshot of another replica, of this node or of `holders`, into a directory and its snapshot.
    ///
    /// The mount's own snapshot has to be up to date. `guarded` are the files whose locks make the merge wait.
    /// - Throws: `Locked`, `NoRoom`, `LayersUnavailable`, `SnapshotError`.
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
        /// Returns a pinned layer that has these files of the other snapshot.
        func fetch(_ isSelected: ([UInt8], ChunkedContent) -> Bool) async throws -> Digest {
            guard !isLocal else { return other.id }
            let part = try PartialLayer(of: whole, files: isSelected)
            temporary.append(part.manifest.id)
            try await fetcher.pull(part, from: holders)
            guard held.hold([part.manifest.id]) else { throw LayersUnavailable(layer: other.id, holdersTried: holders.count) }
            return part.manifest.id
        }
        let index = try await fetch { path, _ in path == MountReplica.indexName }
        let (old, merged, missing) = try await BlockingThread.run { [self] in
            let own = try load(previous)
            let (old, merged) = (own.entries, own.merging(try snapshots.replica(of: whole, indexIn: index)))
            if Self.areLocked(guarded), merged.replacesFiles(of: own) { throw Locked(inodes: guarded) }
            return (old, merged, Self.contents(of: merged.entries, missingIn: old))
        }
        // Once in the layer, once in the directory.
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

    /// Whether a layer of this node differs from its manifest; reads all of it.
    func isDamaged(_ layer: Digest) async -> Bool {
        (try? await BlockingThread.run { try LayerInspector(of: snapshots).verify(layer).isEmpty }) != true
    }

    private func load(_ snapshot: TrackedMount.Snapshot?) throws -> MountReplica {
        guard let layer = snapshot?.layer.id else { return MountReplica() }
        return try snapshots.replica(of: snapshots.manifest(of: layer), indexIn: layer)
    }

    /// The contents of the files of a tree that another one lacks, with their sizes.
    private static func contents(of entries: [LayerEntry], missingIn old: [LayerEntry]) -> [ChunkedContent: Int64] {
        var missing: [ChunkedContent: Int64] = [:]
        for entry in entries { if case .file(let size, let content) = entry.kind { missing[content] = size } }
        for entry in old { if case .file(_, let content) = entry.kind { missing[content] = nil } }
        return missing
    }

    /// Steps need the disk more than copies do: a copy leaves as much as it takes.
    private func checkSpace(for bytes: Int64) throws {
        guard let free = FileSystem.space(at: snapshots.root)?.free, bytes > free / 2 else { return }
        throw NoSpace(description: "a replica needs \(bytes) bytes, and the disk has only \(free) free")
    }

    /// Runs work on a thread; its argument tells whether this task was cancelled.
    private static func runCancellable<Value: Sendable>(
        _ work: @escaping @Sendable (_ isStopped: @escaping @Sendable () -> Bool) throws -> Value
    ) async throws -> Value {
        let stop = StopFlag()
        return try await withTaskCancellationHandler {
            try await BlockingThread.run { try work { stop.isSet.load(ordering: .relaxed) } }
        } onCancel: {
            stop.isSet.store(true, ordering: .relaxed)
        }
    }

    private final class StopFlag: Sendable { let isSet = Atomic(false) }
}
