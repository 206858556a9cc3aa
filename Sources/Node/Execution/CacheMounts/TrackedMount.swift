internal import ClusterCache
internal import ClusterModel
internal import Foundation
internal import OCI
internal import Snapshots
internal import Solver
internal import Synchronization
internal import Transfer
internal import Worker

/// One replica of a cache mount: a directory for steps, and its latest snapshot as a pinned layer.
///
/// The directory is the snapshot plus what steps have written since. A note on the directory keeps that over a restart.
final class TrackedMount: Sendable {
    /// Bytes of an id that fit a note; the rest is only missing from messages.
    static let idBytesMax = 1_024
    private static let stateFormat: UInt8 = 2
    /// Another boot of the machine may have lost writes to the directory.
    private static let boot = Array(
        (try? FileHandle(forReadingAtPath: "/proc/sys/kernel/random/boot_id")?.readToEnd()) ?? Data())

    /// A `MountReplica` that is stored as a layer.
    struct Snapshot: Hashable, Sendable {
        var layer: LayerDescriptor
        var vector: VersionVector
    }

    /// Why the last attempt at a snapshot failed.
    struct Failure: Hashable, Sendable {
        var reason: String
        /// The cause is in the directory, such as its size, and will not pass by itself.
        var isPermanent: Bool
    }

    struct State {
        /// The name that steps give the mount.
        var id = ""
        var generation: MountGeneration
        var snapshot: Snapshot?
        /// Names this replica in its stamps; it changes whenever the history of its writes may be incomplete.
        var writer = UInt64.random(in: 1 ... .max)
        /// Steps that use the directory, and those of them that may write.
        var users = 0
        var writers = 0
        /// Writing steps that have ended, and how many of them the snapshot contains.
        var ended = 0
        var saved = 0
        /// When a writing step last entered or left, in Unix milliseconds.
        var written: UInt64 = 0
        /// The directory may differ from the snapshot although no step has written to it, and has to be restored.
        var needsRestore = false
        /// Of the files as they were last seen; the snapshot has the content of each.
        var digests = FileDigests()
        var sources = SourceHistory()
        var failure: (cause: Failure, retry: ContinuousClock.Instant)?
        /// The directory is being removed; its path may be another one's.
        var isRemoved = false

        var vector: VersionVector { snapshot?.vector ?? VersionVector() }
        /// Whether finished steps have written what the snapshot lacks.
        var hasUnsavedWrites: Bool { ended > saved }

        /// Gives up a snapshot that is damaged or gone; all files of the directory then count as written here.
        mutating func dropSnapshot() {
            (snapshot, digests, needsRestore) = (nil, FileDigests(), false)
            writer = .random(in: 1 ... .max)
            ended += 1
        }
    }

    let directory: CacheMountDirectory
    private let layers: MountSnapshotLayers
    private let current: Mutex<State>
    /// Nil while nobody has the turn; else those that wait for it.
    private let waiters = Mutex<[AsyncStream<Void>.Continuation]?>(nil)

    var state: State { current.withLock { $0 } }

    /// A replica of a `generation` whose directory is yet to be created.
    init(_ directory: CacheMountDirectory, generation: MountGeneration, layers: MountSnapshotLayers) {
        (self.directory, self.layers) = (directory, layers)
        current = Mutex(State(generation: generation))
    }

    /// The replica that an earlier process left; without a readable note all its files count as unsaved writes.
    init(found directory: CacheMountDirectory, layers: MountSnapshotLayers) {
        (self.directory, self.layers) = (directory, layers)
        current = Mutex((try? Self.read(directory.note, layers)) ?? State(generation: MountGeneration(), ended: 1))
    }

    /// Changes the facts and notes them; the layer of a new snapshot has to be pinned meanwhile.
    func change(_ body: (inout State) -> Void) {
        current.withLock { state in
            let old = state.snapshot?.layer.id
            body(&state)
            if state.isRemoved { state.snapshot = nil }
            if let new = state.snapshot?.layer.id, new != old, !layers.pin(new) { state.dropSnapshot() }
            if let old, old != state.snapshot?.layer.id { layers.unpin(old) }
            if !state.isRemoved { directory.write(note: Self.note(of: state)) }
        }
    }

    /// The snapshot, with its layer pinned in `held`.
    func snapshot(pinnedIn held: LayerPins) -> Snapshot? {
        current.withLock { state in state.snapshot.flatMap { held.hold([$0.layer.id]) ? $0 : nil } }
    }

    func forgetDigests() { current.withLock { $0.digests = FileDigests() } }

    /// Runs `body` while no other one runs: snapshots, merges and the entry of steps take turns.
    ///
    /// - Throws: `CancellationError` while it waits.
    func withExclusiveAccess<Value>(_ body: () async throws -> Value) async throws -> Value {
        while true {
            try Task.checkCancellation()
            let (ends, end) = AsyncStream.makeStream(of: Void.self)
            let isFree = waiters.withLock { waiters in
                defer { waiters = waiters.map { $0 + [end] } ?? [] }
                return waiters == nil
            }
            if isFree { break }
            for await _ in ends {}
        }
        defer { for waiter in waiters.withLock({ $0.take() }) ?? [] { waiter.finish() } }
        return try await body()
    }

    /// The facts as a node finds them that is killed now.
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
        guard let layer = Digest(bytes: try reader.readBlock("layer", limit: Digest.byteCount)),
            let replica = try? snapshots.replica(of: snapshots.manifest(of: layer), indexIn: layer),
            let descriptor = try? snapshots.descriptor(of: layer), layers.pin(layer)
        else {
            state.dropSnapshot()
            return state
        }
        (state.snapshot, state.sources) = (Snapshot(layer: descriptor, vector: replica.vector), replica.sources)
        return state
    }
}

/// The layers of snapshots: pinned while a directory has them, and removed afterwards.
final class MountSnapshotLayers: Sendable {
    /// Layers that wait for a peer's pull to end; collections take further ones, like any unused layer.
    private static let unusedMax = 64

    let snapshots: SnapshotStore
    private let unused = Mutex<[Digest]>([])

    init(_ snapshots: SnapshotStore) { self.snapshots = snapshots }

    var hasUnused: Bool { unused.withLock { !$0.isEmpty } }

    /// False when the layer is not here.
    func pin(_ layer: Digest) -> Bool {
        guard (try? snapshots.pin([layer])) != nil else { return false }
        unused.withLock { $0.removeAll { $0 == layer } }
        return true
    }

    func unpin(_ layer: Digest) {
        snapshots.unpin([layer])
        discard(layer)
    }

    /// Has the next `tidy` remove a layer, unless somebody needs it.
    func discard(_ layer: Digest) {
        unused.withLock { $0 = $0.filter { $0 != layer }.suffix(Self.unusedMax - 1) + [layer] }
    }

    /// Blocks its thread.
    func removeUnused() {
        for layer in unused.withLock({ $0 }) where (try? snapshots.remove(layer)) != nil {
            unused.withLock { $0.removeAll { $0 == layer } }
        }
    }
}
