internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Synchronization
internal import Transfer

/// Keeps at least one copy of every file that a layer names or a `Lease` has; empty files need none.
///
/// A copy is in the directory of an `UnpackedLayer`, or is a loose file, which is named by its key. Only content that the
/// node has hashed itself may be inserted, and it is never written again.
final class FileStore: Sendable {
    /// The directory of the loose files, as PeerBuild 0.2 named it.
    static let name = ".wh."
    static let saltBytes = 15
    /// A duplicate of this size is deleted before it reaches the disk; for a smaller one, that takes longer than the write.
    private static let deletedBytesMin: Int64 = 1 << 20

    /// Keeps files, stored or not, from collection until it is deallocated.
    ///
    /// A writer adds a key before it looks for the file, and keeps the lease until its layer is published.
    final class Lease: Sendable {
        private let store: FileStore
        private let keys = Mutex<[FileKey]>([])

        init(_ keys: [FileKey] = [], in store: FileStore) {
            self.store = store
            add(keys)
        }

        deinit {
            let keys = keys.withLock(\.self)
            store.state.withLock { state in
                for key in keys { state.leased[key] = state.leased[key].flatMap { $0 > 1 ? $0 - 1 : nil } }
                // A dictionary keeps its largest capacity.
                if state.leased.isEmpty { state.leased = [:] }
            }
        }

        func add(_ more: [FileKey]) {
            keys.withLock { $0 += more }
            store.state.withLock { state in
                for key in more { state.leased[key, default: 0] += 1 }
                state.spared?.formUnion(more)
            }
        }
    }

    private struct State {
        var leased: [FileKey: Int] = [:]
        /// The files that have been leased at any time during the running collection.
        var spared: Set<FileKey>?
        /// The files that the next collection examines.
        var candidates: Set<FileKey> = []
    }

    /// The directory of the loose files.
    let path: String
    let unpackedPath: String
    let disk: DiskCalls
    let durability: Durability
    /// The directories in `unpackedPath` that need `recover`.
    let unknown = Mutex([String]())
    let index = Mutex(FileIndex())
    let layers = Mutex<(mountable: [Digest: UnpackedLayer], retired: [UnpackedLayer])>(([:], []))
    /// Held while a file is looked for, moved or deleted.
    let locks: FileLocks = FileLocks()
    /// The disk usage of the files: exact after a scan, and estimated from then on; nil before the first.
    let bytes = Mutex<Int64?>(nil)
    private let freed = Atomic<Int64>(0)
    private let salt: [UInt8]
    private let state = Mutex(State())
    private let collecting = Mutex(())

    /// Opens the files of the snapshot store at `root`.
    init(root: String, disk: DiskCalls) throws(SnapshotError) {
        path = root + "/files/" + Self.name
        unpackedPath = root + "/unpacked"
        self.disk = disk
        durability = Durability(root: root, disk: disk)
        salt = try readFile(root + "/salt") ?? []
    }

    /// Reads the indexes of the unpacked layers, and changes nothing.
    func load() throws(SnapshotError) {
        let names = access(unpackedPath, F_OK) == 0 ? try listDirectory(unpackedPath) : []
        try ParallelWork.forEach(names.count) { number throws(SnapshotError) in
            let path = unpackedPath + "/" + names[number]
            guard let files = UnpackedLayer.files(in: path),
                let unpacked = UnpackedLayer(reading: names[number], in: unpackedPath, files: files)
            else { return unknown.withLock { $0.append(path) } }
            let isRetired = unpacked.state.withLock(\.isRetired)
            let isKnown = layers.withLock { layers in
                guard isRetired || layers.mountable[unpacked.layer] == nil else { return false }
                if isRetired { layers.retired.append(unpacked) } else { layers.mountable[unpacked.layer] = unpacked }
                return true
            }
            guard isKnown else { return unknown.withLock { $0.append(path) } }
            // Of equal files, the index has one, which must not be one that is gone.
            let root = isRetired ? try? FileDescriptor.directory(unpacked.root) : nil
            add(files.filter { !isRetired || root?.status(of: $0.path.cString) != nil }, of: unpacked)
        }
    }

    func addBytes(_ count: Int64) {
        bytes.withLock { $0 = $0.map { max(0, $0 + count) } }
        freed.add(max(0, -count), ordering: .relaxed)
    }

    /// The estimated disk usage of all files that this process has deleted.
    var freedBytes: Int64 { freed.load(ordering: .relaxed) }

    /// The directories that a store needs below its root, parents first.
    static var directories: [String] {
        ["files", "files/" + name] + FileKey.digits.map { "files/" + name + display([$0]) }
    }

    /// Returns the key of a regular file that is not empty.
    func key(of kind: LayerEntry.Kind) -> FileKey? {
        guard case .file(let size, let content) = kind, size > 0 else { return nil }
        return FileKey(content, size: size, salt: salt)
    }

    func keys(of manifest: LayerManifest) -> [FileKey] { manifest.entries.compactMap { key(of: $0.kind) } }

    func path(of key: FileKey) -> String { path + display(key.path) }

    // MARK: Insertion

    /// Moves leased files from their paths below `source` into the store, on all CPUs; duplicates may stay behind.
    func insert(_ files: [(key: FileKey, size: Int64, path: [UInt8])], from source: String) throws(SnapshotError) {
        guard !files.isEmpty else { return }
        let (source, target) = (try FileDescriptor.directory(source), try FileDescriptor.directory(path))
        try ParallelWork.forEach(files.count, inBatchesOf: 256) { batch throws(SnapshotError) in
            for (key, size, path) in files[batch] {
                let (from, to) = (path.cString, key.path.cString)
                guard !contains(key) else {
                    if size >= Self.deletedBytesMin { unlinkat(source.number, from, 0) }
                    continue
                }
                try durability.noteWritten([key])
                if try SnapshotError.converting(source.move(from, to: to, in: target, shown: display(path))) {
                    addBytes(size)
                }
            }
        }
    }

    /// Durably takes over a whole directory of leased files, as a retired one of `layer`.
    ///
    /// The first mount then moves each file once, where a loose file would move twice.
    func insert(
        directory source: String, with files: [(key: FileKey, size: Int64, path: [UInt8])], for layer: Digest,
        _ writes: PendingWrites
    ) throws(SnapshotError) {
        var records: [UnpackedLayer.File] = []
        for (key, size, path) in files {
            records.append(
                UnpackedLayer.File(key: key, bytes: FileList.usage(ofBytes: size), path: path, after: records.last))
        }
        let unpacked: UnpackedLayer = try UnpackedLayer(layer, files: records, from: .staging, in: unpackedPath)
        defer { unpacked.release() }
        do throws(SnapshotError) {
            guard rename(source, unpacked.root) == 0 else { throw .last("rename", source) }
            try durability.sync(unpacked, writes)
        } catch {
            FileTree.remove(unpacked.path)
            throw error
        }
        unpacked.state.withLock { $0.isComplete = true }
        add(records, of: unpacked)
        retire(unpacked)
    }

    /// Syncs a few loose files and their names; returns false if one has moved to an unpacked layer.
    func sync(_ keys: Set<FileKey>) throws(SnapshotError) -> Bool {
        let files = keys.compactMap { try? FileDescriptor.file(path(of: $0), O_RDONLY) }
        guard files.count == keys.count else { return false }
        try FileDescriptor.sync(files, path, disk)
        try syncNames(Array(keys))
        return true
    }

    func syncNames(_ keys: [FileKey]) throws(SnapshotError) {
        for digit in Set(keys.map { $0.path[0] }) { try syncDirectory(path + display([digit]), disk) }
    }

    // MARK: Removal

    /// Makes the next collection examine files that a layer may no longer name.
    func release(_ keys: some Sequence<FileKey>) { state.withLock { $0.candidates.formUnion(keys) } }

    /// Releases every loose file.
    func releaseAll() throws(SnapshotError) {
        for digit in FileKey.digits {
            let directory = path + display([digit])
            release(
                try FileDescriptor.directory(directory).names(directory).compactMap { FileKey(digits: [digit] + $0) })
        }
    }

    /// Deletes retired directories and released files, except the files that `subtractNamed` finds in layers.
    func collect(subtractNamed: (inout Set<FileKey>) throws -> Void) throws {
        try collecting.withLock { _ in
            unknown.withLock { $0.removeAll { (try? recover($0)) != nil } }
            let retired = layers.withLock(\.retired).filter { $0.allowsMoves(disk) }
            var unnamed = state.withLock { state in
                state.spared = Set(state.leased.keys)
                return exchange(&state.candidates, with: [])
            }
            defer { state.withLock { $0.spared = nil } }
            // A layer with its own copy has not synced the loose one, which a power failure may have torn.
            for key in unnamed where !places(of: key).isEmpty { removeLooseCopy(of: key) }
            for unpacked in retired { unnamed.formUnion(UnpackedLayer.files(in: unpacked.path)?.map(\.key) ?? []) }
            do { if !unnamed.isEmpty { try subtractNamed(&unnamed) } } catch {
                release(unnamed)
                throw error
            }
            for key in unnamed {
                locks.withLock(key) {
                    guard !isSpared(key), let status = stat.of(path(of: key)) else { return }
                    if FileTree.remove(path(of: key)) == nil { addBytes(-Int64(status.st_blocks) * 512) }
                    durability.forget([key])
                }
            }
            for unpacked in retired {
                do { try delete(unpacked) { !unnamed.contains($0) || isSpared($0) } } catch {
                    // Readers still find its files, and the next collection tries again.
                    continue
                }
                layers.withLock { $0.retired.removeAll { $0 === unpacked } }
            }
        }
    }

    /// Whether a file has been leased during this collection; the next one then examines it again.
    private func isSpared(_ key: FileKey) -> Bool {
        state.withLock { state in
            guard state.spared?.contains(key) == true else { return false }
            state.candidates.insert(key)
            return true
        }
    }

    /// Deletes the copies of a damaged file outside mountable layers, although layers name it.
    func remove(_ key: FileKey) throws(SnapshotError) {
        _ = try firstCopy(of: key, in: { $0?.state.withLock(\.isRetired) ?? true }) {
            copy throws(SnapshotError) -> Bool? in
            let entry = copy.entry
            try SnapshotError.converting(
                FileTree.remove(entry.path.cString, in: entry.directory, shown: display(entry.path)))
            return nil
        }
        durability.forget([key])
    }
}
