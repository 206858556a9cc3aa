internal import ClusterCache
internal import ClusterModel
internal import Files
internal import Foundation
internal import OCI
internal import Snapshots
internal import Synchronization
internal import Tasks
internal import Transfer
internal import Worker

/// One replica of a cache mount: a directory for steps, and its latest snapshot as a pinned layer.
///
/// The directory holds the snapshot plus later writes of steps, committed or not. The directory's note persists this state across
/// restarts.
final class TrackedMount: Sendable {
    /// The maximum stored length of an id.
    ///
    /// Truncation only affects messages.
    static let idBytesMax = 1_024
    private static let stateFormat: UInt8 = 2
    /// The machine's boot id.
    ///
    /// A reboot may have lost writes to the directory.
    private static let boot = Array(
        (try? FileHandle(forReadingAtPath: "/proc/sys/kernel/random/boot_id")?.readToEnd()) ?? Data())

    /// A `MountReplica` that is stored as a layer.
    struct Snapshot: Hashable, Sendable {
        var layer: LayerDescriptor
        var vector: VersionVector
        /// Whether a running step may have been in the middle of a change under a file lock.
        var isLocked = false
    }

    /// A step in the directory, until it has ended and its writes are committed or discarded.
    struct Step: Sendable {
        /// The number of separately kept merges; beyond it, the oldest is forgotten.
        private static let mergesMax = 256

        let use: CacheMountUse
        let build: BuildID?
        let holdsWriteLock: Bool
        let began = ContinuousClock.now
        let beganUnixNanoseconds = UnixTime.now()
        /// The writes of other replicas that were merged while it ran; it may have read the earlier files.
        private(set) var merged: [MountWrites] = []
        /// The new paths of the snapshots that were taken while it ran.
        var unfinished: Set<[UInt8]> = []
        /// Some committed paths that it or another running step must have written, because no step that had ended could.
        var partial: Set<[UInt8]> = []
        /// Receives the outcome of the commit; nil while the step runs.
        var ended: (@Sendable ((any Error)?) -> Void)?

        init(use: CacheMountUse, build: BuildID?, holdsWriteLock: Bool) {
            (self.use, self.build, self.holdsWriteLock) = (use, build, holdsWriteLock)
        }

        var hasEnded: Bool { ended != nil }

        func matches(_ other: CacheMountUse) -> Bool { use.secretUse === other.secretUse }

        mutating func noteMerge(of writes: MountWrites) { merged = merged.suffix(Self.mergesMax - 1) + [writes] }
    }

    /// The file locks that running steps held when the snapshot was taken.
    ///
    /// Until a snapshot without them is taken, other replicas do not merge it, and this one keeps the write lock.
    struct FileLocks: Sendable {
        var inodes: FilesInUse.Inodes
        let deadline: ContinuousClock.Instant
        let releaseWriteLock: MountWriteLock.Release?
    }

    /// The cause of the last failed snapshot.
    struct Failure: Hashable, Sendable {
        var reason: String
        /// Whether the cause lies in the directory, such as its size, and will not resolve itself.
        var isPermanent: Bool
    }

    struct State {
        /// The id by which steps refer to the mount.
        var id = ""
        var scope = CacheScope.root
        var generation: MountGeneration
        /// The secrets and private sources that the directory may contain; it only grows.
        var mark = AccessMark()
        var snapshot: Snapshot?
        /// Identifies this replica in version stamps.
        ///
        /// It changes whenever the history of its writes may be incomplete.
        var writer = UInt64.random(in: 1 ... .max)
        var steps: [Step] = []
        /// The reason why the uncommitted writes are discarded, until the last step has left the directory.
        var conflict: CacheMountConflict?
        var fileLocks: FileLocks?
        /// The replicas whose unfinished files the steps may be waiting for.
        var followed: Set<MountSync.Followed> = []
        fileprivate var isFollowing = false
        fileprivate var isWatching = false
        /// The number of exclusive accesses so far.
        fileprivate(set) var accesses = 0
        /// The number of commits, and of those that the snapshot contains.
        var ended = 0
        var saved = 0
        /// The time when a writing step last started or ended, in Unix milliseconds.
        var written: UInt64 = 0
        /// Whether the directory may differ from the snapshot although no step has written to it.
        var needsRestore = false
        /// The digests of the files at the last scan; the snapshot contains each file's content.
        var digests = FileDigests()
        /// Nil until the whole directory has been scanned without writers, and again after a merge.
        var journal: MountJournal?
        var sources = SourceHistory()
        /// What the directory has of the bucket's snapshots, by the key of their mount.
        var stored: [String: StoredMount.Merges] = [:]
        var failure: (cause: Failure, retry: ContinuousClock.Instant)?
        /// Whether the directory is being removed; its path may already belong to another one.
        var isRemoved = false

        /// The number of steps whose writes are not committed yet, and of those that are still running.
        var writers: Int { steps.count { $0.use.writes } }
        var runningWriters: Int { steps.count { $0.use.writes && !$0.hasEnded } }
        /// The paths of the snapshot that a step may have yet to finish or remove.
        var unfinished: Set<[UInt8]> { steps.reduce(into: []) { $0.formUnion($1.unfinished) } }
        var partial: Set<[UInt8]> { conflict == nil ? steps.reduce(into: []) { $0.formUnion($1.partial) } : [] }
        var hasUnfinishedFiles: Bool { fileLocks != nil || steps.contains { !$0.unfinished.isEmpty } }
        /// Whether the snapshot and the journal have all committed writes.
        var isRecorded: Bool { snapshot != nil && max(saved, journal?.ended ?? 0) >= ended }
        var vector: VersionVector { snapshot?.vector ?? VersionVector() }
        /// Whether there are committed writes that the snapshot lacks.
        var hasUnsavedWrites: Bool { ended > saved }
        /// The number of files whose digest or status is kept in memory.
        var cachedFiles: Int { max(digests.count, journal?.status.count ?? 0) }

        /// Drops a corrupt or missing snapshot.
        ///
        /// All files of the directory then count as local writes.
        mutating func dropSnapshot() {
            (snapshot, digests, needsRestore) = (nil, FileDigests(), false)
            writer = .random(in: 1 ... .max)
            ended += 1
        }
    }

    let directory: CacheMountDirectory
    let writeLock = MountWriteLock()
    private let layers: MountSnapshotLayers
    private let current: Mutex<State>
    private let access = KeyedLock<NoKey>()

    var state: State { current.withLock { $0 } }

    /// Creates a replica of a `generation` whose directory does not exist yet.
    init(_ directory: CacheMountDirectory, generation: MountGeneration, layers: MountSnapshotLayers) {
        (self.directory, self.layers) = (directory, layers)
        current = Mutex(State(generation: generation))
    }

    /// Loads the replica that a previous process left.
    ///
    /// Without readable state, all its files count as unsaved writes.
    init(found directory: CacheMountDirectory, layers: MountSnapshotLayers) {
        (self.directory, self.layers) = (directory, layers)
        var state =
            (try? Self.read(directory.note, layers)) ?? State(generation: MountGeneration(), mark: .secret, ended: 1)
        state.scope = CacheScope(directory.metadata.scopePath) ?? .root
        current = Mutex(state)
    }

    /// Changes and persists the state.
    ///
    /// The caller must have pinned the layer of a new snapshot.
    func change(_ body: (inout State) -> Void) {
        current.withLock { state in
            let old = state.snapshot?.layer.id
            body(&state)
            if state.isRemoved { state.snapshot = nil }
            if let new = state.snapshot?.layer.id, new != old, !layers.pin(new) { state.dropSnapshot() }
            if let old, old != state.snapshot?.layer.id { layers.unpin(old) }
            if state.journal?.base != state.snapshot?.layer.id { state.journal = nil }
            guard !state.isRemoved else { return }
            directory.write(note: Self.note(of: state))
            directory.metadata.setScope(path: state.scope.path)
        }
    }

    /// Returns the snapshot, with its layer pinned in `held`.
    func snapshot(pinnedIn held: LayerPins) -> Snapshot? {
        current.withLock { state in
            guard var snapshot = state.snapshot, held.hold([snapshot.layer.id]) else { return nil }
            snapshot.isLocked = state.fileLocks != nil
            return snapshot
        }
    }

    /// Counts the directory's writes as committed, and finishes the steps that have ended.
    func commit(_ steps: [Step]) {
        change { state in
            (state.ended, state.written) = (state.ended + 1, UnixTime.milliseconds)
            for step in steps { state.sources.record(step.use.sources, unixNanoseconds: UnixTime.now()) }
        }
        finish(steps, with: nil)
    }

    /// Removes steps from the directory, and gives those that have ended the outcome of their commit.
    func finish(_ steps: [Step], with error: (any Error)?) {
        var removed: [Step] = []
        change { state in
            for step in steps {
                guard let index = state.steps.firstIndex(where: { $0.matches(step.use) }) else { continue }
                removed.append(state.steps.remove(at: index))
            }
            if error is CancellationError, !removed.isEmpty, state.isRecorded { state.needsRestore = true }
            if state.writers == 0 { state.conflict = nil }
        }
        for step in removed { step.ended?(error) }
    }

    /// Notes that the next snapshot may show half of a change under a lock on one of these files.
    func noteFileLocks(_ inodes: FilesInUse.Inodes) {
        current.withLock { state in
            guard state.fileLocks == nil else {
                state.fileLocks?.inodes = inodes
                return
            }
            state.fileLocks = FileLocks(
                inodes: inodes, deadline: .now + MountSync.fileLockTimeout, releaseWriteLock: writeLock.join())
        }
    }

    func clearFileLocks() { current.withLock { $0.fileLocks.take() }?.releaseWriteLock?() }

    /// Returns whether the caller has to start `MountCommit.watchUnfinishedFiles`.
    func startsWatching() -> Bool {
        current.withLock { $0.hasUnfinishedFiles && !exchange(&$0.isWatching, with: true) }
    }

    func continuesWatching() -> Bool {
        if state.isRemoved { clearFileLocks() }
        return current.withLock { state in
            state.isWatching = state.hasUnfinishedFiles && state.conflict == nil && !state.isRemoved
            return state.isWatching
        }
    }

    /// Adds replicas to follow; returns whether the caller has to start `MountSync.follow`.
    func startsFollowing(_ replicas: [MountSync.Followed]) -> Bool {
        current.withLock { state in
            state.followed.formUnion(replicas)
            return !replicas.isEmpty && !exchange(&state.isFollowing, with: true)
        }
    }

    func continuesFollowing() -> Bool {
        current.withLock { state in
            if state.steps.isEmpty { state.followed = [] }
            state.isFollowing = !state.followed.isEmpty
            return state.isFollowing
        }
    }

    /// Drops the digests, and the journal unless it has entries.
    func forgetDigests() {
        current.withLock { state in
            state.digests = FileDigests()
            if state.journal?.entries.isEmpty == true { state.journal = nil }
        }
    }

    /// Runs `body` exclusively, which serializes snapshots, merges and the start of steps.
    ///
    /// - Throws: `CancellationError` while waiting.
    func withExclusiveAccess<Value>(_ body: () async throws -> Value) async throws -> Value {
        try await access.withLock {
            current.withLock { $0.accesses += 1 }
            return try await body()
        }
    }

    /// Encodes the state that the node should find if it is killed now.
    private static func note(of state: State) -> [UInt8] {
        var writer = ByteWriter()
        writer.append(stateFormat)
        writer.appendBlock(boot)
        writer.appendBlock(state.id.utf8.prefix(idBytesMax))
        state.generation.encode(to: &writer)
        writer.append(state.written)
        writer.append(UInt8(state.hasUnsavedWrites ? 1 : 0))
        // Uncommitted writes are discarded: their steps run again elsewhere, and would conflict with them.
        writer.append(UInt8(state.needsRestore || state.writers > 0 ? 1 : 0))
        writer.appendBlock(state.snapshot?.layer.id.bytes ?? [])
        state.mark.encode(to: &writer)
        return writer.bytes
    }

    private static func read(_ note: [UInt8], _ layers: MountSnapshotLayers) throws -> State {
        var reader = ByteReader(note)
        guard try reader.read(UInt8.self) == stateFormat else { throw CodecError.invalid(field: "format") }
        let isSameBoot = try reader.readBlock("boot", limit: note.count) == boot && !boot.isEmpty
        let id = String(decoding: try reader.readBlock("id", limit: note.count), as: UTF8.self)
        var state = State(id: id, generation: try MountGeneration(from: &reader))
        state.written = min(try reader.read(UInt64.self), UInt64(Int64.max))
        state.ended = Int(try reader.read(UInt8.self))
        state.needsRestore = try (reader.read(UInt8.self) != 0 || !isSameBoot) && !state.hasUnsavedWrites
        let snapshots = layers.snapshots
        let layer = Digest(bytes: try reader.readBlock("layer", limit: Digest.byteCount))
        // The note of a node that did not track private sources ends early.
        state.mark = (try? AccessMark(from: &reader)) ?? .secret
        guard let layer,
            let replica = try? snapshots.replica(of: snapshots.manifest(of: layer), indexIn: layer),
            let descriptor = try? snapshots.descriptor(of: layer), layers.pin(layer)
        else {
            state.dropSnapshot()
            return state
        }
        state.mark.formUnion(replica.vector.mark)
        (state.snapshot, state.sources) = (Snapshot(layer: descriptor, vector: replica.vector), replica.sources)
        return state
    }
}

/// The layers of cache mount snapshots, which are pinned while a directory uses them and removed afterwards.
final class MountSnapshotLayers: Sendable {
    /// The maximum number of layers awaiting removal, such as during a peer's pull.
    ///
    /// Garbage collection evicts further ones.
    private static let unusedMax = 64

    let snapshots: SnapshotStore
    private let unused = Mutex<[Digest]>([])

    init(_ snapshots: SnapshotStore) { self.snapshots = snapshots }

    var hasUnused: Bool { unused.withLock { !$0.isEmpty } }

    /// Pins a layer; returns false if it is missing.
    func pin(_ layer: Digest) -> Bool {
        guard (try? snapshots.pin([layer])) != nil else { return false }
        unused.withLock { $0.removeAll { $0 == layer } }
        return true
    }

    func unpin(_ layer: Digest) {
        snapshots.unpin([layer])
        discard(layer)
    }

    /// Marks a layer for the next `removeUnused`, which skips it while it is in use.
    func discard(_ layer: Digest) {
        unused.withLock { $0 = $0.filter { $0 != layer }.suffix(Self.unusedMax - 1) + [layer] }
    }

    /// Removes the discarded layers; blocks the calling thread.
    func removeUnused() {
        for layer in unused.withLock({ $0 }) where (try? snapshots.remove(layer)) != nil {
            unused.withLock { $0.removeAll { $0 == layer } }
        }
    }
}
