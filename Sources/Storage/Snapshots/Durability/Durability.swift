internal import ContentStore
internal import Files
internal import Glibc
internal import Synchronization
internal import Transfer

/// Syncs the files of layers, and is the only one to record what a power failure could lose.
///
/// A layer is synced before it is published. Only a large one that can be fetched or made again is synced while it is in
/// use, because the disk is slower than the network. Each kind of data has its own record, by what must survive a crash:
///
/// | Data | Record until it is synced | After a power failure |
/// | --- | --- | --- |
/// | a layer | the file `unsynced` in its directory, with the boot ID | is verified; a damaged one becomes a partial pull |
/// | an unpacked layer | the boot ID in an attribute of its directory | is hashed again, and deleted |
/// | a loose file | a set in memory, for other layers that name it | is verified with its layer, or collected |
final class Durability: Sendable {
    /// Up to this many new files are synced individually; for more, syncing the whole file system is cheaper.
    static let filesSyncedSinglyMax: Int = 32
    /// What the store's file `boot` has in place of a boot ID while every loose file is synced.
    static let cleanMark: [UInt8] = Array("clean\n".utf8)
    /// Identifies the page cache, which keeps all writes of a killed process; nil if it is unknown.
    static let bootID: [UInt8]? = FileDescriptor.text(at: "/proc/sys/kernel/random/boot_id").flatMap {
        $0.isEmpty ? nil : Array($0.utf8)
    }

    private let disk: DiskCalls
    private let writeBack: WriteBack
    private let unsyncedFiles: Mutex<Set<FileKey>> = Mutex([])

    /// Whether `boot` may have the `cleanMark`, and the number of writes so far.
    private let cleanness: Mutex<(isMarked: Bool, writes: Int)>
    private var bootPath: String { writeBack.root + "/boot" }

    init(root: String, disk: DiskCalls) {
        cleanness = Mutex(((try? readFile(root + "/boot")) == Self.cleanMark, 0))
        self.disk = disk
        writeBack = WriteBack(root: root, disk: disk)
    }

    /// Must be called before the first write of a layer.
    func beginWrites() throws(SnapshotError) -> PendingWrites { try PendingWrites(writeBack) }

    /// Starts the sync that a commit is going to wait for.
    func syncEarly() { writeBack.startEarly() }

    func syncFileSystem() throws(SnapshotError) { try writeBack.sync() }

    // MARK: Loose files

    /// Must be called before files become loose ones without a sync.
    func noteWritten(_ files: some Sequence<FileKey>) throws(SnapshotError) {
        try cleanness.withLock { cleanness throws(SnapshotError) in
            if cleanness.isMarked {
                // On a full disk it stays empty, which is as good.
                let file: FileDescriptor = try .file(bootPath, O_WRONLY | O_CREAT | O_TRUNC, mode: 0o600)
                try? file.writeAll(Self.bootID ?? [], name: bootPath)
                try file.sync(bootPath, disk)
            }
            cleanness = (false, cleanness.writes + 1)
            unsyncedFiles.withLock { $0.formUnion(files) }
        }
    }

    /// Lets the start after a reboot skip the search for torn files, unless some are written meanwhile.
    func markCleanLater() {
        let before: Int? = cleanness.withLock { !$0.isMarked && unsyncedFiles.withLock(\.isEmpty) ? $0.writes : nil }
        guard let before else { return }
        // The deletions of unsynced files must reach the disk first.
        writeBack.start { [self] in
            cleanness.withLock { cleanness in
                guard cleanness.writes == before else { return }
                cleanness.isMarked = true
                _ = try? FileDescriptor.create(bootPath, content: Self.cleanMark)
            }
        }
    }

    /// Records that files are synced or deleted.
    func forget(_ files: Set<FileKey>) {
        unsyncedFiles.withLock { unsynced in
            unsynced.subtract(files)
            // A set keeps its largest capacity.
            if unsynced.isEmpty { unsynced = [] }
        }
    }

    // MARK: Layers

    func isDurable(_ layer: LayerDirectory) -> Bool { marker(of: layer) == nil }

    /// Whether the machine has restarted since a layer that is not durable was written.
    func mayBeTorn(_ layer: LayerDirectory) throws(SnapshotError) -> Bool {
        guard let bootID = Self.bootID else { return true }
        return try readFile(layer.markerPath) != bootID
    }

    /// Allows a layer to be published before its files are synced.
    func deferSync(of layer: LayerDirectory) throws(SnapshotError) {
        try FileDescriptor.create(layer.markerPath, content: Self.bootID ?? []).sync(layer.markerPath, disk)
        try syncDirectory(layer.path, disk)
    }

    /// Prepares a layer and its loose files for publication; without `writes`, the sync of many files is deferred.
    ///
    /// - Returns: nil if the layer is durable; otherwise the files for `syncLater`.
    func sync(
        _ layer: LayerDirectory, files keys: [FileKey], in files: FileStore, _ writes: PendingWrites?
    ) throws(SnapshotError) -> Set<FileKey>? {
        // Another layer may have inserted a file, and deferred its sync.
        let unsynced: Set<FileKey> = unsyncedFiles.withLock { Set(keys.lazy.filter($0.contains)) }
        guard isDurable(layer) else { return unsynced }
        let manifest: FileDescriptor = try .file(layer.manifestPath, O_RDONLY)
        manifest.startWriteback()
        if unsynced.count <= Self.filesSyncedSinglyMax, try files.sync(unsynced) {
            try manifest.sync(layer.manifestPath, disk)
            try syncDirectory(layer.path, disk)
        } else if let writes {
            try writes.sync()
        } else {
            try deferSync(of: layer)
            return unsynced
        }
        forget(unsynced)
        return nil
    }

    /// Makes a published layer durable in the background.
    func syncLater(_ layer: LayerDirectory, files: Set<FileKey>, in store: SnapshotStore) {
        guard let inode = marker(of: layer) else { return }
        writeBack.start { [self] in
            // If the layer was removed and stored again, it has another marker, and its files may be new.
            if marker(of: layer) == inode { forget(files) }
            store.withRemovalsBlocked { if marker(of: layer) == inode { _ = disk.unlink(layer.markerPath) } }
        }
    }

    private func marker(of layer: LayerDirectory) -> ino_t? { stat.of(layer.markerPath)?.st_ino }

    // MARK: Unpacked layers

    func isDurable(_ unpacked: UnpackedLayer) -> Bool { unpacked.state.withLock(\.isSynced) }

    /// Must be called before the first write of a directory that is synced later.
    func beginWrites(to unpacked: UnpackedLayer) { unpacked.update { $0.earlierFailures = writeBack.failures } }

    /// Whether a sync has failed since `beginWrites`, so that a later one proves nothing.
    func mayHaveLostWrites(of unpacked: UnpackedLayer) -> Bool {
        unpacked.state.withLock { !$0.isSynced && $0.earlierFailures != writeBack.failures }
    }

    func sync(_ layers: [UnpackedLayer]) throws(SnapshotError) {
        guard !layers.allSatisfy(isDurable) else { return }
        try writeBack.sync()
        for unpacked in layers { noteFileSystemSynced(for: unpacked) }
    }

    /// Syncs a directory whose files have been written since `writes` began.
    func sync(_ unpacked: UnpackedLayer, _ writes: PendingWrites) throws(SnapshotError) {
        try writes.sync()
        unpacked.update { $0.isSynced = true }
    }

    func syncLater(_ unpacked: UnpackedLayer) {
        if !isDurable(unpacked) { writeBack.start { self.noteFileSystemSynced(for: unpacked) } }
    }

    /// Syncs the layer of a step, whose upper directory has become `unpacked` in the directory `parent`.
    func sync(_ unpacked: UnpackedLayer, in parent: String, of manifest: LayerManifest, _ work: ActiveSnapshot) throws {
        // A Git index relies on the inodes of lower layers too.
        if manifest.entries.count > Self.filesSyncedSinglyMax || !manifest.entries.gitWorkTrees.isEmpty {
            try work.writes.sync()
            for lower in work.lowers { noteFileSystemSynced(for: lower) }
        } else {
            let root: FileDescriptor = try .directory(unpacked.root)
            let own: [String] = [work.layer.manifestPath, work.layer.path, unpacked.indexPath, unpacked.path, parent]
            var opened: [FileDescriptor] = try own.map { try .file($0, O_RDONLY) } + [root]
            for entry in manifest.entries {
                switch entry.kind {
                case .file, .directory: opened.append(try root.file(beneath: entry.path, O_RDONLY | O_NONBLOCK))
                default: break
                }
            }
            try FileDescriptor.sync(opened, unpacked.root, disk)
        }
        unpacked.update { $0.isSynced = true }
    }

    private func noteFileSystemSynced(for unpacked: UnpackedLayer) {
        if !isDurable(unpacked), !mayHaveLostWrites(of: unpacked) { unpacked.update { $0.isSynced = true } }
    }
}

extension LayerDirectory {
    fileprivate var markerPath: String { path + "/unsynced" }
}
