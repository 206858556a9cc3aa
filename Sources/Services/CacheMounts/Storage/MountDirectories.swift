internal import Authorization
package import ClusterCache
package import ClusterModel
internal import Files
internal import Glibc
package import Interfaces
internal import OCI
internal import Snapshots
internal import Solver
internal import Synchronization
internal import Tasks
package import Transfer

/// The branches of cache mounts below `cache-mounts` in a node's root directory, and their snapshots in its store.
///
/// Each branch has a `BranchStateFile`, and a directory `KEY-NUMBER` unless it is only a snapshot.
package final class MountDirectories: MountStorage {
    /// The maximum number of entries in a snapshot; each takes a few hundred bytes of memory while it is copied.
    private static let entriesMax = 500_000
    /// A snapshot may take at most the disk size divided by this, because a node has it and at least one copy.
    private static let diskDivisor: Int64 = 8
    /// A replica that nobody waits for may take at most the free space divided by this.
    private static let freeSpaceDivisor: Int64 = 4
    /// The prefix of temporary and dropped directories, which are removed at the next start.
    private static let temporaryPrefix = "new-"

    private struct State {
        var layers: [BranchID: Digest] = [:]
        /// For each directory, the digests of its files at the last scan, and the sources of its steps.
        var digests: [BranchID: FileDigests] = [:]
        var sources: [BranchID: SourceHistory] = [:]
        /// What `cleanUp` has yet to remove.
        var droppedPaths: [String] = []
        var unpinned: [Digest] = []
        var count = 0
    }

    private let root: String
    private let fetcher: LayerFetcher
    private let disk: GarbageCollector
    private let settings: MountSettings
    /// On tmpfs, a write through a mapping that was read first does not change a file's times (Linux 6.1, mm/shmem.c).
    private let trustsTimes: Bool
    private let state = Mutex(State())
    /// Orders the writes of steps that end together in one directory.
    private let sourcesFileLock: Mutex<Void> = Mutex(())

    private var snapshots: SnapshotStore { fetcher.snapshots }
    package var layers: any LayerStore { snapshots }
    package var bucket: (any CacheBucket)? { fetcher.bucket }

    /// The maximum size of a snapshot that this node creates or accepts.
    private var limit: Int64 { min(settings.bytesMax, (FileSystem.space(at: root)?.total ?? .max) / Self.diskDivisor) }

    package init(root: String, _ settings: MountSettings, fetcher: LayerFetcher, disk: GarbageCollector) throws {
        self.root = root + "/cache-mounts"
        self.settings = settings
        self.fetcher = fetcher
        self.disk = disk
        guard mkdir(self.root, 0o700) == 0 || errno == EEXIST else {
            throw SystemError("mkdir", self.root, code: errno)
        }
        trustsTimes = MountTable.fileSystemType(of: self.root) != "tmpfs"
    }

    package func path(of id: BranchID) -> String { "\(root)/\(id)" }

    private func stateFile(of id: BranchID) -> BranchStateFile { BranchStateFile(root: root, name: "\(id)") }

    // MARK: State

    package func load() -> [(BranchID, BranchRecord)] {
        let names = DirectoryListing.names(root) ?? []
        var found: [(BranchID, BranchRecord)] = []
        for name in Set(names.map(BranchStateFile.branchName)).sorted() {
            guard let id = BranchID(name), var record = stateFile(of: id).read(id) else { continue }
            if stat.of(path(of: id))?.isDirectory != true { record.directory = nil }
            if let layer = record.layer, !snapshots.contains(layer) { record.snapshot = nil }
            guard record.hasDirectory || record.snapshot != nil else { continue }
            write(record, of: id, keepsDirectory: record.hasDirectory)
            found.append((id, record))
            if record.hasDirectory { loadSources(of: id, snapshot: record.layer) }
        }
        let kept = Set(found.map { "\($0.0)" })
        for name in names where !kept.contains(BranchStateFile.branchName(name)) { FileTree.remove("\(root)/\(name)") }
        return found
    }

    package func write(_ record: BranchRecord, of id: BranchID, keepsDirectory: Bool) {
        let file = stateFile(of: id)
        if file.write(record) { file.metadata.recordUse("cached mount \(record.mount.id)", at: UnixTime.seconds) }
        pin(record.layer, for: id)
        if !keepsDirectory { dropDirectory(of: id) }
    }

    package func remove(_ id: BranchID) {
        stateFile(of: id).remove()
        pin(nil, for: id)
        dropDirectory(of: id)
    }

    private func pin(_ layer: Digest?, for id: BranchID) {
        state.withLock { state in
            let old = state.layers[id]
            guard old != layer else { return }
            state.layers[id] = layer.flatMap { (try? snapshots.pin([$0])) == nil ? nil : $0 }
            guard let old else { return }
            snapshots.unpin([old])
            state.unpinned.append(old)
        }
    }

    private func dropDirectory(of id: BranchID) {
        let aside = temporaryPath()
        guard rename(path(of: id), aside) == 0 else { return }
        TreeDiskUsage.invalidate(stateFile(of: id).path)
        stateFile(of: id).removeSources()
        state.withLock { state in
            state.droppedPaths.append(aside)
            state.digests[id] = nil
            state.sources[id] = nil
        }
    }

    private func temporaryPath() -> String {
        state.withLock { state in
            state.count += 1
            return "\(root)/\(Self.temporaryPrefix)\(getpid())-\(state.count)"
        }
    }

    /// A layer that is in use, such as by a peer's pull, is left to garbage collection.
    package func cleanUp() async {
        let (paths, layers) = state.withLock {
            (exchange(&$0.droppedPaths, with: []), exchange(&$0.unpinned, with: []))
        }
        guard !paths.isEmpty || !layers.isEmpty else { return }
        try? await BlockingThread.run { [snapshots] in
            for path in paths { FileTree.remove(path) }
            for layer in layers { try? snapshots.remove(layer) }
        }
    }

    package func flushState(of id: BranchID) async {
        try? await BlockingThread.runPooled { [file = stateFile(of: id)] in file.flush() }
    }

    package func sync() async -> Bool {
        let synced: Void? = try? await BlockingThread.run { [root] in
            let directory = try FileDescriptor.open(root, O_RDONLY | O_DIRECTORY)
            defer { withExtendedLifetime(directory) {} }
            try FileSystem.sync(containing: directory.number)
        }
        return synced != nil
    }

    // MARK: Directories and snapshots

    package func create(_ id: BranchID, fill: @escaping @Sendable (String) throws -> Void) async throws {
        try await BlockingThread.run { [path = path(of: id)] in
            try Self.makeDirectory(path)
            try fill(path)
        }
    }

    private static func makeDirectory(_ path: String) throws {
        guard mkdir(path, 0o755) == 0 || errno == EEXIST else { throw SystemError("mkdir", path, code: errno) }
        chmod(path, 0o755)
    }

    package func restore(_ id: BranchID, from layer: LayerDescriptor) async throws {
        let (path, staging, known) = (path(of: id), temporaryPath(), takeDigests(of: id))
        let present = try await BlockingThread.run { [file = stateFile(of: id).path] in
            defer { TreeDiskUsage.invalidate(file) }
            return TreeDiskUsage.cached(path, storedAt: file).bytes
        }
        let bytes = max(0, layer.bytes - present)
        try DiskWrite.requireRoom(for: bytes)
        await disk.reclaimSpace(for: bytes)
        try requireSpace(for: bytes)
        do {
            let (digests, sources) = try await BlockingThread.runCancellable { [snapshots] isStopped in
                defer { FileTree.remove(staging) }
                try Self.makeDirectory(staging)
                if stat.of(path) == nil { try Self.makeDirectory(path) }
                return (
                    try snapshots.restore(path, from: layer.id, known: known, staging: staging, isStopped: isStopped),
                    snapshots.sources(in: layer.id)
                )
            }
            keep(digests, of: id)
            state.withLock { $0.sources[id] = sources }
            stateFile(of: id).removeSources()
        } catch {
            // This quarantines a damaged layer, so that no later one shares its files.
            if !Task.isCancelled { _ = try? await fetcher.integrity.verify([layer.id]) }
            throw error
        }
    }

    package func snapshot(_ id: BranchID, pins: LayerPins) async throws -> LayerDescriptor {
        let (path, limit) = (path(of: id), limit)
        let (known, sources, old) = state.withLock { ($0.digests[id], $0.sources[id], $0.layers[id]) }
        do {
            let scan = try await BlockingThread.runCancellable { isStopped in
                try DirectoryScan(
                    of: path, known: known ?? FileDigests(), bytesMax: limit, entriesMax: Self.entriesMax,
                    isStopped: isStopped)
            }
            keep(scan.digests, of: id)
            let bytes = max(
                0, scan.manifest.dataBytes - (old.flatMap { try? snapshots.descriptor(of: $0) }?.bytes ?? 0))
            await disk.reclaimSpace(for: bytes)
            try requireSpace(for: bytes)
            let layer = try await BlockingThread.runCancellable { [snapshots] isStopped in
                try snapshots.store(scan, sources ?? SourceHistory(), after: old, isStopped: isStopped)
            }
            guard pins.hold([layer.id]) else { throw SnapshotError.unknownLayer(layer.id) }
            return layer
        } catch SnapshotError.unsupported(let path, let reason) {
            _ = takeDigests(of: id)
            throw UncopyableMount("\(reason), at \(path)")
        }
    }

    package func fetch(_ layer: LayerDescriptor, from holder: Holder, isUrgent: Bool, pins: LayerPins) async throws {
        guard layer.bytes <= limit else {
            throw UncopyableMount("it has \(layer.bytes) bytes, and this node's limit is \(limit)")
        }
        if !isUrgent, !snapshots.contains(layer.id) {
            guard layer.bytes <= (FileSystem.space(at: root)?.free ?? 0) / Self.freeSpaceDivisor,
                await !disk.needsSpace(for: layer.bytes)
            else { throw VertexFailure("it has no unused disk space") }
        }
        try await (isUrgent ? fetcher : fetcher.forReplication).hold(LayerChain([layer]), from: [holder], in: pins)
    }

    /// A copy must leave as much free space as it takes, because steps have priority on the disk.
    private func requireSpace(for bytes: Int64) throws {
        guard let free = FileSystem.space(at: root)?.free, bytes > free / 2 else { return }
        throw VertexFailure("a copy needs \(bytes) bytes, and the disk has only \(free) free")
    }

    private func takeDigests(of id: BranchID) -> FileDigests {
        state.withLock { $0.digests.removeValue(forKey: id) } ?? FileDigests()
    }

    /// Beyond the digests of two snapshots of the largest size, the other directories are hashed again.
    private func keep(_ digests: FileDigests, of id: BranchID) {
        guard trustsTimes else { return }
        state.withLock { state in
            state.digests[id] = nil
            if state.digests.values.reduce(digests.count, { $0 + $1.count }) > 2 * Self.entriesMax {
                state.digests = [:]
            }
            state.digests[id] = digests
        }
    }

    // MARK: Sources

    private func loadSources(of id: BranchID, snapshot layer: Digest?) {
        let sources: SourceHistory? = stateFile(of: id).readSources() ?? layer.map { snapshots.sources(in: $0) }
        state.withLock { $0.sources[id] = sources }
    }

    package func admit(_ step: SourceHistory.Entrant, to id: BranchID, isForced: Bool) -> SourceHistory.Conflict? {
        state.withLock { state in
            let conflict: SourceHistory.Conflict? = state.sources[id]?.conflict(with: step)
            if conflict == nil || isForced {
                state.sources[id, default: SourceHistory()].admit(step, unixNanoseconds: UnixTime.now())
            }
            return conflict
        }
    }

    package func record(_ write: MountWrite, of sources: StepSources, in id: BranchID, hasEnded: Bool) async {
        state.withLock { $0.sources[id]?.record(write, of: sources, unixNanoseconds: UnixTime.now()) }
        guard hasEnded else { return }
        await Task {
            try? await BlockingThread.runPooled { [self] in
                sourcesFileLock.withLock { _ in stateFile(of: id).writeSources(state.withLock { $0.sources[id] }) }
            }
        }.value
    }

    // MARK: Usage

    package func stepEnded(in id: BranchID, text: String) {
        stateFile(of: id).metadata.recordUse(text, at: UnixTime.seconds)
    }

    package func usage(of id: BranchID, scope: CacheScope, isInUse: Bool) async -> CacheUsage? {
        try? await BlockingThread.run { [self] in
            CacheUsage(
                stateFile(of: id).metadata, id: "\(id)", kind: "exec.cachemount", isInUse: isInUse, scope: scope,
                settings.scopes.current)
        }
    }
}
