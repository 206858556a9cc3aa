internal import ClusterModel
internal import OCI
internal import Cluster
internal import Interfaces
internal import Snapshots
internal import Solver
internal import Transfer
internal import Worker

/// Merges the writes of other replicas into a directory that the caller has leased.
struct MountUpdate {
    /// How long a merge waits for a running step to release its file locks in the mount; then it goes ahead.
    static let fileLockTimeout = Duration.seconds(600)
    /// Snapshots that are merged from one node, which has one for each directory of the mount.
    private static let snapshotsMax = 256

    let mounts: ClusterMounts
    let mount: KeptMount
    var copies: MountCopies
    var progress: OperationContext.Progress = { _, _, _, _, _ in }
    private let lockDeadline = ContinuousClock.now + MountUpdate.fileLockTimeout

    init(_ mount: KeptMount, of mounts: ClusterMounts) {
        (self.mounts, self.mount, copies) = (mounts, mount, mounts.copies)
    }

    private var key: String { mount.directory.key }

    /// Merges snapshots of a node, which may be this one, until the directory has the writes of `wanted`.
    ///
    /// Writes that the node no longer has, as after a prune, are no error.
    func pull(_ wanted: VersionVector, from holder: PeerID) async throws {
        var failures = 0
        for _ in 0..<Self.snapshotsMax {
            do {
                guard !mount.facts.vector.covers(wanted), try await mergeNext(from: holder) else { return }
            } catch let locked as MountCopies.Locked {
                let notice = "waiting for another step to release its file locks in the cache mount \(mount.facts.id)"
                try await WaitNotice.during(notice, progress) { _ in
                    repeat {
                        try await Task.sleep(for: MountPeers.pollPeriod)
                    } while ContinuousClock.now < lockDeadline && MountCopies.areLocked(locked.inodes)
                }
            } catch {
                try Task.checkCancellation()
                failures += 1
                guard failures < MountPeers.attemptsMax, error is LayersUnavailable || error is SnapshotError,
                    mounts.dialer.isLive(holder)
                else { throw error }
                if let missing = error as? LayersUnavailable {
                    try? await mounts.peers.request(.verify(missing.layer), about: key, at: holder)
                } else if case SnapshotError.corruptLayer = error {
                    for replica in mounts.replicas(of: key) {
                        try await replica.inTurn { await mounts.verifySnapshot(of: replica) }
                        await mounts.save(replica)
                    }
                }
            }
        }
    }

    /// Restores the directory from its snapshot if it needs that; the caller has the mount's turn.
    func restoreIfNeeded() async throws {
        guard mount.facts.needsRestore || !mount.directory.isThere else { return }
        do { try await copies.restore(mount) } catch {
            try Task.checkCancellation()
            await mounts.verifySnapshot(of: mount)
            if mount.facts.snapshot != nil { throw error }
        }
        // Nothing is left of what steps may have written to a directory that is gone.
        if !mount.directory.isThere { mount.change { $0.saved = $0.ended } }
    }

    /// False if the holder has nothing more.
    private func mergeNext(from holder: PeerID) async throws -> Bool {
        let (generation, vector) = (mount.facts.generation.id, mount.facts.vector)
        guard holder != mounts.dialer.selfID else {
            let held = LayerPins(mounts.layers.snapshots)
            defer { held.release() }
            return try await merge(
                mounts.snapshot(of: key, generation: generation, beyond: vector, pinnedIn: held), holder)
        }
        return try await mounts.peers.call(.open(generation: generation, beyond: vector), about: key, at: holder) {
            guard case .snapshot(let snapshot) = $0 else {
                throw PeerCallError.malformed("an answer to another request")
            }
            return try await merge(snapshot, holder)
        }
    }

    private func merge(_ snapshot: KeptMount.Snapshot?, _ holder: PeerID) async throws -> Bool {
        guard let snapshot else { return false }
        let line = "cache mount \(mount.facts.id): merging the changes of \(mounts.dialer.name(of: holder))"
        progress(line, "", 0, 0, false)
        defer {
            progress(line, "", 0, 0, true)
            mounts.jobs.start { [mounts] in await mounts.tidyAside() }
        }
        try await mount.inTurn {
            guard !mount.facts.vector.covers(snapshot.vector) else { return }
            try await restoreIfNeeded()
            let facts = mount.facts
            let isSaved = facts.snapshot == nil ? !mount.directory.isThere : !facts.hasUnsavedWrites && facts.users == 0
            let inodes = isSaved ? [] : try await mounts.saveInTurn(mount)
            try await copies.merge(
                snapshot.layer, from: [holder], into: mount, guarded: ContinuousClock.now < lockDeadline ? inodes : [])
            mounts.boundDigests(keeping: mount)
        }
        return true
    }
}
