internal import ClusterModel
internal import Foundation
internal import OCI
internal import Snapshots
internal import Solver
internal import Synchronization
internal import Worker

/// One directory of a cache mount with its `MountState`, which it notes on the disk, and the pin of its version's layer.
final class KeptMount: Sendable {
    /// Longer ids do not fit a note; their mounts stay on their node.
    static let idBytesMax = 1_024
    private static let noteFormat: UInt8 = 1
    /// Another boot of the machine may have lost writes of steps that succeeded.
    private static let boot = Array(
        (try? FileHandle(forReadingAtPath: "/proc/sys/kernel/random/boot_id")?.readToEnd()) ?? Data())

    struct Facts {
        /// The name that steps give the mount.
        var id = ""
        var state: MountState
        /// Of the files as they were last seen.
        var digests = FileDigests()
        /// Why no version was made, and when the next try is due.
        var refusal: (reason: String, until: ContinuousClock.Instant)?
        /// When a step last left it.
        var left: ContinuousClock.Instant?
        /// The directory is being removed; its path may be another one's.
        var isGone = false
    }

    let directory: CacheMountDirectory
    /// The mount's name in the cluster.
    let name: Digest
    private let layers: VersionLayers
    private let current: Mutex<Facts>
    /// Nil while nobody has the turn; else those that wait for it.
    private let waiters = Mutex<[AsyncStream<Void>.Continuation]?>(nil)

    var facts: Facts { current.withLock { $0 } }

    /// Reads the note of the directory; one without a readable note is `MountState.unknown`.
    init(_ directory: CacheMountDirectory, layers: VersionLayers) {
        self.directory = directory
        self.layers = layers
        name = MountPeers.name(of: directory.key)
        var facts = (try? Self.read(directory.note)) ?? Facts(state: directory.isThere ? .unknown : MountState())
        if let version = facts.state.version, !layers.keep(version.layer.id) { facts.state.dropVersion() }
        current = Mutex(facts)
    }

    /// Changes the facts and notes them; the layer of a new version has to be pinned meanwhile.
    func change(_ body: (inout Facts) -> Void) {
        current.withLock { facts in
            let old = facts.state.version?.layer.id
            body(&facts)
            if facts.isGone { facts.state.dropVersion() }
            if let new = facts.state.version?.layer.id, new != old, !layers.keep(new) { facts.state.dropVersion() }
            if let old, old != facts.state.version?.layer.id { layers.letGo(old) }
            if !facts.isGone { directory.write(note: Self.note(of: facts)) }
        }
    }

    func forgetDigests() { current.withLock { $0.digests = FileDigests() } }

    /// Runs `body` while no other one runs: it may read or replace an idle directory, as steps enter only in a turn.
    ///
    /// - Throws: `CancellationError` while it waits.
    func inTurn(_ body: () async throws -> Void) async throws {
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
        try await body()
    }

    private static func note(of facts: Facts) -> [UInt8] {
        var writer = ByteWriter()
        writer.append(noteFormat)
        writer.appendBlock(boot)
        writer.appendBlock(facts.id.utf8.prefix(idBytesMax + 1))
        facts.state.encode(to: &writer)
        return writer.bytes
    }

    private static func read(_ note: [UInt8]) throws -> Facts {
        var reader = ByteReader(note)
        guard try reader.read(UInt8.self) == noteFormat else { throw CodecError.invalid(field: "format") }
        let noted = try reader.readBlock("boot", limit: note.count)
        let id = String(decoding: try reader.readBlock("id", limit: note.count), as: UTF8.self)
        var state = try MountState(from: &reader)
        if noted != boot || boot.isEmpty { state.spoil() }
        return Facts(id: id, state: state)
    }
}

/// The layers of versions: pinned while a directory has them, and removed afterwards.
final class VersionLayers: Sendable {
    /// Layers that wait for a peer's pull to end; collections take further ones, like any unused layer.
    private static let looseMax = 64

    private let snapshots: SnapshotStore
    private let loose = Mutex<[Digest]>([])

    init(_ snapshots: SnapshotStore) { self.snapshots = snapshots }

    var hasLoose: Bool { loose.withLock { !$0.isEmpty } }

    /// False when the layer is not here.
    func keep(_ layer: Digest) -> Bool {
        guard (try? snapshots.pin([layer])) != nil else { return false }
        loose.withLock { $0.removeAll { $0 == layer } }
        return true
    }

    func letGo(_ layer: Digest) {
        snapshots.unpin([layer])
        discard(layer)
    }

    /// Has the next `tidy` remove a layer, unless somebody needs it.
    func discard(_ layer: Digest) {
        loose.withLock { $0 = $0.filter { $0 != layer }.suffix(Self.looseMax - 1) + [layer] }
    }

    /// Blocks its thread.
    func tidy() {
        for layer in loose.withLock({ $0 }) where (try? snapshots.remove(layer)) != nil {
            loose.withLock { $0.removeAll { $0 == layer } }
        }
    }
}
