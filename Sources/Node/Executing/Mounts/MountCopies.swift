internal import ClusterModel
internal import OCI
internal import Peers
internal import Snapshots
internal import Solver
internal import Synchronization
internal import Tasks
internal import Transfer
internal import Worker

/// Makes versions of the directories of cache mounts, and directories of versions.
///
/// The caller of a method that gets a mount has that mount's turn.
struct MountCopies: Sendable {
    /// A version takes at most this part of the disk: while the next one is taken, it is there four times.
    static let diskPart: Int64 = 8

    let fetcher: LayerFetcher
    let disk: DiskKeeper
    let layers: VersionLayers
    /// Largest version, whatever the disk.
    let bytesMax: Int64

    private var snapshots: SnapshotStore { fetcher.snapshots }

    /// Largest version that this node makes or takes.
    var limit: Int64 { min(bytesMax, (DiskKeeper.space(at: snapshots.root)?.total ?? .max) / Self.diskPart) }

    /// Makes a version of a directory that lacks one.
    func commit(_ mount: KeptMount) async throws {
        let (facts, snapshots, limit) = (mount.facts, snapshots, limit)
        let previous = facts.state.version?.layer.id
        let held = HeldLayers(snapshots)
        defer { held.release() }
        if let previous { _ = held.hold([previous]) }
        let (scan, bytes) = try await Self.stoppably { isStopped in
            let scan = try DirectoryScan(
                of: mount.directory.path, known: facts.digests, bytesMax: limit, entriesMax: MountVersion.entriesMax,
                isStopped: isStopped)
            return (scan, snapshots.bytesToCopy(scan, after: previous))
        }
        if !held.hold([scan.layer.id]) {
            try await makeRoom(for: bytes)
            try await Self.stoppably { try snapshots.copyIn(scan, after: previous, isStopped: $0) }
        }
        guard held.hold([scan.layer.id]) else { throw SnapshotError.unknownLayer(scan.layer.id) }
        // If the directory was removed meanwhile, the layer may lack files, and is nobody's version.
        mount.change {
            $0.state.committed(scan.layer, entries: scan.entries)
            ($0.digests, $0.refusal) = (scan.digests, nil)
        }
        if mount.facts.isGone { layers.discard(scan.layer.id) }
    }

    /// Replaces an idle directory by a version of this node or of `holders`; after an error it is as it was, or missing.
    func take(_ version: MountVersion, from holders: [PeerID], into mount: KeptMount) async throws {
        let (layer, previous) = (version.layer, mount.facts.state.version?.layer.id)
        let held = HeldLayers(snapshots)
        defer { held.release() }
        let wasHere = snapshots.contains(layer.id)
        let late = VertexFailure("it did not arrive within \(version.fetchLimit.components.seconds) s")
        do {
            let isVerified = try await withTimeLimit(version.fetchLimit, orThrow: late) {
                try await bring(layer, from: holders, after: previous, by: fetcher, in: held)
            }
            // Unchanged files stay where they are.
            try await makeRoom(for: layer.bytes - (mount.facts.state.version?.layer.bytes ?? 0))
            try await restore(version, into: mount, verifies: !isVerified)
        } catch {
            if !wasHere { layers.discard(layer.id) }
            throw error
        }
    }

    /// Makes a version's layer local and holds it; returns whether all its bytes were verified just now.
    func bring(
        _ layer: LayerDescriptor, from holders: [PeerID], after previous: Digest?, by fetcher: LayerFetcher,
        in held: HeldLayers
    ) async throws -> Bool {
        if held.hold([layer.id]) { return false }
        guard layer.bytes <= limit else {
            throw VertexFailure("it has \(layer.bytes) bytes, and this node takes \(limit) at most")
        }
        if let previous, held.hold([previous]) {
            do {
                try await bringChanges(of: layer, from: holders, after: previous, by: fetcher)
                if held.hold([layer.id]) { return false }
            } catch is SnapshotError {
                // The version before is damaged; a whole pull verifies each chunk that it takes from there.
            }
        }
        let reading = TreeReading(tree: .init(chain: LayerChain([layer]), holders: holders), selections: nil)
        _ = try await fetcher.hold(reading, in: held)
        return true
    }

    /// Makes a layer of its changed files and of links into the version before: a whole pull would write every file again.
    private func bringChanges(
        of layer: LayerDescriptor, from holders: [PeerID], after previous: Digest, by fetcher: LayerFetcher
    ) async throws {
        let (whole, snapshots) = (try await fetcher.manifest(of: layer, from: holders), snapshots)
        let part = try await BlockingThread.runPooled {
            try LayerPart(of: whole, beyond: snapshots.manifest(of: previous))
        }
        guard part.manifest.contentBytes < part.leftOutBytes else { return }
        let held = HeldLayers(snapshots)
        defer {
            held.release()
            layers.discard(part.manifest.id)
        }
        try await fetcher.pull(part, from: holders)
        guard held.hold([part.manifest.id]) else { return }
        let source = snapshots.contentPath(of: part.manifest.id)
        try await Self.stoppably { try snapshots.copyIn(whole, from: source, after: previous, isStopped: $0) }
    }

    /// Replaces an idle directory by a version whose layer the caller holds; after an error it is as it was, or missing.
    func restore(_ version: MountVersion, into mount: KeptMount, verifies: Bool) async throws {
        let (layer, snapshots, known, limit) = (version.layer.id, snapshots, mount.facts.digests, limit)
        let digests = try await Self.stoppably { isStopped in
            let directory = mount.directory
            let old = try? DirectoryScan(
                of: directory.path, known: known, bytesMax: 2 * limit, entriesMax: MountVersion.entriesMax,
                isStopped: isStopped)
            try directory.replace {
                try snapshots.copyOut(layer, to: $0, reusing: old, verifies: verifies, isStopped: isStopped)
            }
            return try? snapshots.digests(ofCopy: directory.path, of: layer)
        }
        mount.change {
            $0.state.took(version)
            ($0.digests, $0.refusal) = (digests ?? FileDigests(), nil)
        }
    }

    /// Whether a layer of this node differs from its manifest; reads all of it.
    func isDamaged(_ layer: Digest) async -> Bool {
        (try? await BlockingThread.run { try LayerInspector(of: snapshots).verify(layer).isEmpty }) != true
    }

    /// Steps need the disk more than copies do: a copy leaves as much as it takes.
    private func makeRoom(for bytes: Int64) async throws {
        guard bytes > 0 else { return }
        await disk.makeRoom(for: bytes)
        guard let free = DiskKeeper.space(at: snapshots.root)?.free, bytes > free / 2 else { return }
        throw VertexFailure("a copy takes \(bytes) bytes, and the disk has only \(free) free")
    }

    /// Runs work on a thread; its argument tells whether this task was cancelled.
    private static func stoppably<Value: Sendable>(
        _ work: @escaping @Sendable (_ isStopped: @escaping @Sendable () -> Bool) throws -> Value
    ) async throws -> Value {
        let stop = Stop()
        return try await withTaskCancellationHandler {
            try await BlockingThread.run { try work { stop.isRaised.load(ordering: .relaxed) } }
        } onCancel: {
            stop.isRaised.store(true, ordering: .relaxed)
        }
    }

    private final class Stop: Sendable { let isRaised = Atomic(false) }
}
