internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Synchronization
internal import Transfer

/// Finding and moving files.
///
/// A file moves with one rename while its key is locked, so neither a reader nor a crash can miss it.
extension FileStore {
    /// An existing copy of a file.
    struct Copy {
        /// Its name is a relative path.
        let entry: DirectoryEntry
        let status: stat
        /// Nil for a loose file.
        let place: FileIndex.Place?
    }

    /// Keeps open what one thread needs to find many files.
    final class Descriptors {
        /// The files of a layer rarely come from more directories.
        private static let layersMax: Int = 8

        fileprivate var loose: FileDescriptor?
        fileprivate var isUsed: Bool = false
        private var layers: [(unpacked: UnpackedLayer, index: FileDescriptor, root: FileDescriptor)] = []

        fileprivate func of(
            _ unpacked: UnpackedLayer
        ) throws(SnapshotError) -> (index: FileDescriptor, root: FileDescriptor) {
            if let known = layers.first(where: { $0.unpacked === unpacked }) { return (known.index, known.root) }
            let (index, root) = (
                try FileDescriptor.file(unpacked.indexPath, O_RDONLY), try FileDescriptor.directory(unpacked.root)
            )
            layers = [(unpacked, index, root)] + layers.prefix(Self.layersMax - 1)
            return (index, root)
        }
    }

    /// Locks a key, and passes its copies to `body` until that returns a value.
    ///
    /// `isSelected` gets the layer of each copy, or nil for the loose one, before the disk is read.
    func firstCopy<Value>(
        of key: FileKey, using open: Descriptors = Descriptors(),
        in isSelected: (UnpackedLayer?) -> Bool = { _ in true },
        _ body: (Copy) throws(SnapshotError) -> Value?
    ) throws(SnapshotError) -> Value? {
        try locks.withLock(key) { () throws(SnapshotError) in
            for place in [nil] + places(of: key) where isSelected(place?.unpacked) {
                if let copy = try copy(of: key, at: place, using: open), let value = try body(copy) { return value }
            }
            return nil
        }
    }

    func places(of key: FileKey) -> [FileIndex.Place] { index.withLock { $0[key] } }

    private func copy(
        of key: FileKey, at place: FileIndex.Place?, using open: Descriptors = Descriptors()
    ) throws(SnapshotError) -> Copy? {
        do throws(SnapshotError) {
            guard let place else {
                let name: [UInt8] = key.path
                // For a single file, which is mostly missing, that saves opening the directory.
                if open.loose == nil, exchange(&open.isUsed, with: true) || access(path(of: key), F_OK) == 0 {
                    open.loose = try .directory(path)
                }
                guard let loose = open.loose else { return nil }
                let (status, code): (stat?, Int32) = withCPath(name) { (loose.status(of: $0), errno) }
                guard let status else {
                    guard code == ENOENT else { throw .failed("fstatat", path(of: key), code: code) }
                    return nil
                }
                return Copy(
                    entry: DirectoryEntry(directory: loose, name: name[...], path: name), status: status, place: nil)
            }
            let (index, root) = try open.of(place.unpacked)
            guard let file = try place.unpacked.file(at: place.offset, in: index), file.key == key else { return nil }
            let entry = DirectoryEntry(directory: root, name: file.path[...], path: file.path)
            return Copy(entry: entry, status: try entry.status(), place: place)
        } catch {
            guard error.isOfConcurrentChange else { throw error }
            return nil
        }
    }

    func contains(_ key: FileKey) -> Bool { (try? firstCopy(of: key) { _ in true }) == true }

    /// Opens the unverified content of a regular file that is not empty, which `layer` has at `path`.
    ///
    /// An unpacked layer is read from its own directory, so that an export has what steps have seen.
    func open(_ kind: LayerEntry.Kind, at path: [UInt8], of layer: Digest) throws(SnapshotError) -> FileDescriptor {
        // Updating the access time would write the inode.
        let flags = O_RDONLY | O_NONBLOCK | O_NOFOLLOW | __O_NOATIME
        if let own = acquire(layer) {
            defer { own.release() }
            return try FileDescriptor.directory(own.root).file(beneath: path, flags)
        }
        func open(_ copy: Copy) throws(SnapshotError) -> FileDescriptor? {
            try copy.entry.directory.file(beneath: copy.entry.path, flags)
        }
        guard let key = key(of: kind), let file = try firstCopy(of: key, open) else {
            throw .failed("open", display(path), code: ENOENT)
        }
        return file
    }

    // MARK: Unpacked layers

    /// Returns a layer's directory, which stays as it is until its `release`; nil if it has none.
    func acquire(_ layer: Digest) -> UnpackedLayer? {
        layers.withLock { layers in
            layers.mountable[layer]?.state.withLock { $0.users += 1 }
            return layers.mountable[layer]
        }
    }

    /// Lets readers find complete files of a layer.
    func add(_ files: [UnpackedLayer.File], of unpacked: UnpackedLayer) {
        index.withLock { index in
            for file in files { index.insert(.init(unpacked: unpacked, offset: file.offset), for: file.key) }
        }
        addBytes(files.reduce(0) { $0 + $1.bytes })
    }

    /// Makes a complete directory the one that is mounted for its layer.
    func insert(_ unpacked: UnpackedLayer) {
        layers.withLock { $0.mountable.updateValue(unpacked, forKey: unpacked.layer) }.map(retire)
    }

    /// Stops mounting a layer's directory; other layers or the next collection get its files.
    func retire(_ layer: Digest) { layers.withLock { $0.mountable.removeValue(forKey: layer) }.map(retire) }

    func retire(_ unpacked: UnpackedLayer) {
        unpacked.update { $0.isRetired = true }
        layers.withLock { $0.retired.append(unpacked) }
    }

    /// Moves a copy that no mount needs to `target` in a new directory, and returns its status; nil if there is none.
    func take(
        _ file: UnpackedLayer.File, size: Int64, to target: DirectoryEntry, of unpacked: UnpackedLayer,
        using open: Descriptors
    ) throws(SnapshotError) -> stat? {
        try firstCopy(of: file.key, using: open, in: { $0?.allowsMoves(disk) ?? true }) {
            copy throws(SnapshotError) -> stat? in
            guard copy.status.isRegularFile, copy.status.st_nlink == 1, copy.status.st_size == size else { return nil }
            guard copy.place == nil || !Self.hasUncountedBlocks(copy.status, beyond: file.bytes) else { return nil }
            try target.perform("renameat") { renameat(copy.entry.directory.number, copy.entry.path.cString, $0, $1) }
            index.withLock { index in
                if let place = copy.place { index.remove(place, for: file.key) }
                index.insert(.init(unpacked: unpacked, offset: file.offset), for: file.key)
            }
            return copy.status
        }
    }

    /// Whether a mountable layer has a locked file on disk, so that other copies are not needed.
    private func isInSyncedLayer(_ key: FileKey) -> Bool {
        places(of: key).contains { place in
            durability.isDurable(place.unpacked) && !place.unpacked.state.withLock(\.isRetired)
                && (try? copy(of: key, at: place)) != nil
        }
    }

    /// Deletes the loose copies of a synced layer's files.
    func removeLooseCopies(of unpacked: UnpackedLayer) {
        guard durability.isDurable(unpacked), unpacked.state.withLock({ !exchange(&$0.isCompared, with: true) }) else {
            return
        }
        for file in UnpackedLayer.files(in: unpacked.path) ?? [] { removeLooseCopy(of: file.key) }
    }

    /// Deletes a loose file if a synced layer has it.
    func removeLooseCopy(of key: FileKey) {
        guard let status = stat.of(path(of: key)) else { return }
        locks.withLock(key) {
            if isInSyncedLayer(key), unlink(path(of: key)) == 0 { addBytes(-Int64(status.st_blocks) * 512) }
        }
    }

    /// Deletes a retired directory, and keeps those files as loose ones that are needed and that no other layer has.
    func delete(_ unpacked: UnpackedLayer, keeping isNeeded: (FileKey) -> Bool) throws(SnapshotError) {
        let isSynced: Bool = durability.isDurable(unpacked)
        guard let files = UnpackedLayer.files(in: unpacked.path), !durability.mayHaveLostWrites(of: unpacked) else {
            try recover(unpacked.path)
            return index.withLock { $0.removeAll(in: unpacked) }
        }
        let root = try? FileDescriptor.directory(unpacked.root)
        // Deletions come first, because a full disk may have no room for new names.
        let kept = files.filter { file in
            let place = FileIndex.Place(unpacked: unpacked, offset: file.offset)
            let isKept = locks.withLock(file.key) {
                if places(of: file.key).contains(place), isNeeded(file.key), !isInSyncedLayer(file.key) { return true }
                index.withLock { $0.remove(place, for: file.key) }
                return false
            }
            if !isKept, let root, unlinkat(root.number, file.path.cString, 0) == 0 { addBytes(-file.bytes) }
            return isKept
        }
        try makeLoose(kept.map { ($0.key, $0.path, $0.bytes) }, from: unpacked.root, isSynced: isSynced)
        for file in kept {
            locks.withLock(file.key) {
                index.withLock { $0.remove(.init(unpacked: unpacked, offset: file.offset), for: file.key) }
            }
        }
        for path in [unpacked.root, unpacked.path] { FileTree.remove(path) }
    }

    /// Deletes a directory that may be incomplete or torn, and keeps its files under the keys of their real content.
    func recover(_ directory: String) throws(SnapshotError) {
        var (scanner, root) = (TreeScanner(form: .plain), directory + "/fs")
        if access(root, F_OK) == 0 { try scanner.scan(FileDescriptor.directory(root)) }
        let files = scanner.entries.compactMap { entry in
            key(of: entry.kind).map { (key: $0, path: entry.path, bytes: FileList.usage(of: entry.kind)) }
        }
        release(files.map(\.key))
        try makeLoose(
            files.filter { file in !locks.withLock(file.key) { isInSyncedLayer(file.key) } }, from: root,
            isSynced: false)
        FileTree.remove(directory)
    }

    /// Durably moves those files that still exist; they replace loose ones, which may not be synced.
    private func makeLoose(
        _ files: [(key: FileKey, path: [UInt8], bytes: Int64)], from root: String, isSynced: Bool
    ) throws(SnapshotError) {
        guard !files.isEmpty, access(root, F_OK) == 0 else { return }
        let source = try FileDescriptor.directory(root)
        if !isSynced { try durability.syncFileSystem() }
        for (key, name, bytes) in files {
            if let status = source.status(of: name.cString), Self.hasUncountedBlocks(status, beyond: bytes) {
                try replaceWithSparseCopy(name, size: Int64(status.st_size), in: source)
            }
            let code = locks.withLock(key) {
                renameat(source.number, name.cString, AT_FDCWD, path(of: key)) == 0 ? 0 : errno
            }
            guard [0, ENOENT, ENOTDIR].contains(code) else { throw .failed("rename", root + display(name), code: code) }
        }
        try syncNames(files.map(\.key))
    }

    /// Whether a file has written zeros or preallocated blocks, which count only in the directory of its own step.
    private static func hasUncountedBlocks(_ status: stat, beyond bytes: Int64) -> Bool {
        Int64(status.st_blocks) * 512 > bytes + bytes / 4 + 8_192
    }

    private func replaceWithSparseCopy(_ name: [UInt8], size: Int64, in root: FileDescriptor) throws(SnapshotError) {
        let (source, temporary) = (try root.file(beneath: name, O_RDONLY | O_NONBLOCK), root.procPath + "/../copy")
        let target = try FileDescriptor.create(temporary, content: [])
        try FileContent.copyWithoutZeros(from: source, to: target, size: size, name)
        try target.sync(temporary, disk)
        guard renameat(AT_FDCWD, temporary, root.number, name.cString) == 0 else {
            throw .last("rename", display(name))
        }
    }
}

extension SnapshotError {
    /// Whether a call failed because something on its path was created, removed or replaced.
    fileprivate var isOfConcurrentChange: Bool {
        guard case .system(_, _, let code) = self else { return false }
        return [ENOENT, ENOTDIR, EISDIR, ELOOP, EEXIST, ENOTEMPTY].contains(code)
    }
}
