internal import Dispatch
internal import Files
package import OCI
internal import Synchronization
internal import Tasks
internal import Transfer

/// A large `DirectoryCopy` that writes its files after their layer has been committed.
///
/// The layer is durable from the start: its manifest and its sources are on disk, and its marker lists the sources,
/// which stay pinned until the files are on disk too. After a crash, `recoverCopy` copies the files again. Readers of the
/// layer wait for the files, except exports, which read the sources.
final class BackgroundCopy: Sendable {
    /// Smaller copies end in about the time of the second `syncfs`; see `DirectoryCopyPlan.cost`.
    static let costMin: Int64 = 32 << 20
    /// This bounds how long a reader waits, such as a peer that pulls the layer.
    static let costMax: Int64 = 2 << 30
    /// Further copies write their files before the commit.
    static let concurrentMax = 8
    /// How long writing the files, and then syncing them, are put off unless something waits for that.
    ///
    /// Both would take CPU time and disk bandwidth from the build's next step or its export.
    private static let delay = DispatchTimeInterval.seconds(3)

    let plan: DirectoryCopyPlan
    let sources: [Digest]
    private let outcome = Mutex<Result<Void, SnapshotError>?>(nil)
    private let writing = DispatchGroup()
    private let running = DispatchGroup()
    private let filesNeeded = DispatchSemaphore(value: 0)
    private let endNeeded = DispatchSemaphore(value: 0)

    fileprivate init(_ plan: DirectoryCopyPlan) {
        (self.plan, sources) = (plan, plan.sourceLayers)
        writing.enter()
        running.enter()
    }

    var isWriting: Bool { outcome.withLock { $0 == nil } }

    /// Blocks until the files are in the page cache; throws the error that prevented it.
    func waitForFiles() throws(SnapshotError) {
        filesNeeded.signal()
        writing.wait()
        try outcome.withLock { $0 }?.get()
    }

    fileprivate func waitForEnd() {
        filesNeeded.signal()
        endNeeded.signal()
        running.wait()
    }

    fileprivate func delayWriting() { _ = filesNeeded.wait(timeout: .now() + Self.delay) }
    fileprivate func delaySync() { _ = endNeeded.wait(timeout: .now() + Self.delay) }
    fileprivate func finish() { running.leave() }

    fileprivate func finishWriting(_ result: Result<Void, SnapshotError>) {
        outcome.withLock { $0 = result }
        writing.leave()
    }
}

extension SnapshotStore {
    /// Whether `copy` may be left to `seal(_:as:completing:)`.
    func allowsInBackground(_ copy: DirectoryCopy, over lowers: LayerStack) -> Bool {
        let cost = copy.plan.cost
        let reserved = backgroundCopies.values.filter(\.isWriting).reduce(cost) { $0 + $1.plan.cost }
        // The commit compares a directory that replaces another one with its predecessor, and needs its files for that.
        return copy.fitsQuota && (BackgroundCopy.costMin...BackgroundCopy.costMax).contains(cost)
            && copy.plan.roots.allSatisfy { lowers.entry(at: $0.path) == nil }
            && hasSpace(forCopying: reserved)
    }

    private func hasSpace(forCopying cost: Int64) -> Bool { (FileSystem.space(at: root)?.free ?? 0) > 2 * cost }

    /// Seals a snapshot's layer, whose upper directory lacks the files of `copy`.
    func seal(_ work: ActiveSnapshot, as manifest: LayerManifest, completing copy: DirectoryCopy) throws {
        let layer = manifest.id
        guard !contains(layer) else { return cache(manifest) }
        let upper = try FileDescriptor.directory(work.layer.contentPath)
        let job = BackgroundCopy(copy.plan)
        guard register(job, for: layer) else {
            job.finishWriting(.success(()))
            job.finish()
            try copy.write(in: upper, reporting: work.writes)
            return try seal(work.layer, as: manifest, work.writes)
        }
        var isStarted = false
        defer {
            if !isStarted {
                job.finishWriting(.success(()))
                end(job, for: layer)
            }
        }
        try work.layer.write(manifest)
        try ChunkIndexFile.write(ChunkTable(manifest), to: work.layer.chunksPath)
        try work.layer.markIncomplete(sources: job.sources)
        // This includes sources that were pulled and are not synced yet.
        try work.writes.sync(work.layer.path, disk)
        let mark = work.layer.unsyncedMark
        guard try publish(work.layer, as: manifest, isDurable: false) else { return cache(manifest) }
        cache(manifest)
        // The layer is visible now, so it has to be completed even if this fails.
        let synced = Result { () throws(SnapshotError) in try syncDirectory(root + "/layers", disk) }
        isStarted = true
        BlockingThread.detach { [self, writes = work.writes] in
            defer { end(job, for: layer) }
            job.delayWriting()
            do throws(SnapshotError) { try copy.write(in: upper, reporting: nil) } catch {
                unpin(job.sources)
                // The step runs again when its result is needed, and then reports the error if it recurs.
                let trash = root + "/trash/\(nextNumber())"
                try? moveOut(layer, to: trash, evenIfInUse: true)
                job.finishWriting(.failure(error))
                onFailedCopy(layer, "\(error)")
                FileTree.remove(trash)
                return
            }
            job.finishWriting(.success(()))
            job.delaySync()
            // If this fails, the marker stays, and the layer is checked at the next start.
            guard let mark, (try? writes.sync(root, disk)) != nil else { return }
            withRemovalsBlocked { directory(of: layer).removeMark(mark, disk) }
        }
        try synced.get()
    }

    private func end(_ job: BackgroundCopy, for layer: Digest) {
        unpin([layer])
        // A failed copy has unpinned its sources. If its layer could not be removed, that must stay unreadable.
        if (try? job.waitForFiles()) != nil {
            unpin(job.sources)
            unregister(job, for: layer)
        }
        job.finish()
    }

    /// Blocks until the files of `layers` exist.
    ///
    /// - Throws: `.corruptLayer` if the background copy of one of them fails.
    func waitForFiles(of layers: [Digest]) throws(SnapshotError) {
        let copies = backgroundCopies
        for layer in layers {
            do { try copies[layer]?.waitForFiles() } catch {
                throw .corruptLayer(layer, "its files could not be copied: \(error)")
            }
        }
    }

    /// Blocks until the copies that are now running in the background are on disk, and have unpinned their layers.
    ///
    /// With `source`, it waits only for the copies from that layer.
    package func waitForBackgroundCopies(from source: Digest? = nil) {
        for job in backgroundCopies.values where source.map(job.sources.contains) != false { job.waitForEnd() }
    }

    /// Whether the node may still be copying files into the layer; other processes can ask this too.
    package func isIncomplete(_ layer: Digest) -> Bool { directory(of: layer).markedSources != nil }

    /// Completes the background copy of an earlier process from `sources`, or removes its layer; returns which.
    func recoverCopy(into layer: Digest, from sources: [Digest]) throws -> Bool {
        do {
            let inspector = LayerInspector(of: self)
            let damages = try inspector.verify(layer)
            guard !damages.isEmpty else { return true }
            try restore(layer, damages, from: sources)
            if let damage = try inspector.verify(layer).first {
                throw SnapshotError.corruptLayer(layer, damage.description)
            }
            return true
        } catch {
            // The files must not be kept for a pull, because the node may need their space to start.
            try remove(layer)
            onFailedCopy(layer, "\(error)")
            return false
        }
    }

    /// Copies the `damages` again, and syncs them.
    ///
    /// It can be repeated after another crash, because the files that have no source were durable before the copy.
    private func restore(_ layer: Digest, _ damages: [LayerDamage], from sources: [Digest]) throws {
        let (path, writes) = (contentPath(of: layer), try beginWrites())
        var copy = TreeCopy(manifest: try manifest(of: layer), files: FileLocations(), isStopped: { false })
        for source in sources { copy.files.add(try manifest(of: source), at: contentPath(of: source)) }
        let cost = damages.compactMap { copy.manifest.entry(at: $0.path) }.map(DirectoryCopyPlan.cost).reduce(0, +)
        guard hasSpace(forCopying: cost) else { throw SnapshotError.diskFull(path: path) }
        copy.selection = Set(damages.map(\.path))
        let root = try FileDescriptor.directory(path)
        for damage in damages where damage.kind != .missing && copy.manifest.entry(at: damage.path)?.isDirectory != true
        {
            let entry = try root.entry(beneath: damage.path)
            try SnapshotError.converting(
                FileTree.remove(entry.name.cString, in: entry.directory, shown: display(damage.path)))
        }
        try copy.make(in: path)
        try writes.sync(path, disk)
    }
}
