internal import ClusterCache
internal import ClusterModel
internal import Files
internal import Foundation
internal import Interfaces
internal import OCI
internal import Snapshots
internal import Synchronization
internal import Transfer
internal import Worker

/// One replica of a cache mount: a directory for steps, and its latest snapshot as a pinned layer.
///
/// The directory holds the snapshot plus later writes of steps. The directory's note persists this state across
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
        /// Whether the directory may contain a secret; it stays set until the directory is removed.
        var isSecret = false
        var snapshot: Snapshot?
        /// Identifies this replica in version stamps.
        ///
        /// It changes whenever the history of its writes may be incomplete.
        var writer = UInt64.random(in: 1 ... .max)
        /// The running steps that use the directory.
        var steps: [(secretUse: SecretUse, writes: Bool)] = []
        /// The number of writing steps that have ended, and of those that the snapshot contains.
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
        var failure: (cause: Failure, retry: ContinuousClock.Instant)?
        /// Whether the directory is being removed; its path may already belong to another one.
        var isRemoved = false

        var writers: Int { steps.count { $0.writes } }
        var vector: VersionVector { snapshot?.vector ?? VersionVector() }
        /// Whether finished steps have writes that the snapshot lacks.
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
    private let layers: MountSnapshotLayers
    private let current: Mutex<State>
    /// Fulfilled when the current exclusive access ends; nil while no task has it.
    private let access = Mutex<Promise<Void>?>(nil)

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
            (try? Self.read(directory.note, layers)) ?? State(generation: MountGeneration(), isSecret: true, ended: 1)
        state.scope = CacheScope(PersistentDirectory(path: directory.path).scopePath) ?? .root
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
            PersistentDirectory(path: directory.path).setScope(path: state.scope.path)
        }
    }

    /// Returns the snapshot, with its layer pinned in `held`.
    func snapshot(pinnedIn held: LayerPins) -> Snapshot? {
        current.withLock { state in state.snapshot.flatMap { held.hold([$0.layer.id]) ? $0 : nil } }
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
        while true {
            try Task.checkCancellation()
            let other = access.withLock { access in
                defer { access = access ?? Promise() }
                return access
            }
            guard let other else { break }
            try await other.value
        }
        defer { access.withLock { $0.take() }?.fulfil(()) }
        return try await body()
    }

    /// Encodes the state that the node should find if it is killed now.
    private static func note(of state: State) -> [UInt8] {
        var writer = ByteWriter()
        writer.append(stateFormat)
        writer.appendBlock(boot)
        writer.appendBlock(state.id.utf8.prefix(idBytesMax))
        state.generation.encode(to: &writer)
        writer.append(state.written)
        writer.append(UInt8(state.hasUnsavedWrites || state.writers > 0 ? 1 : 0))
        writer.append(UInt8(state.needsRestore ? 1 : 0))
        writer.appendBlock(state.snapshot?.layer.id.bytes ?? [])
        writer.append(UInt8(state.isSecret ? 1 : 0))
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
        // Release 0.1.0 does not track secrets, and its note ends here.
        state.isSecret = (try? reader.read(UInt8.self)) != 0
        guard let layer,
            let replica = try? snapshots.replica(of: snapshots.manifest(of: layer), indexIn: layer),
            let descriptor = try? snapshots.descriptor(of: layer), layers.pin(layer)
        else {
            state.dropSnapshot()
            return state
        }
        if replica.vector.isSecret { state.isSecret = true }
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
