internal import ContentStore
internal import Files
internal import Glibc
internal import Synchronization
internal import Transfer

/// Stores the content of every file once, whatever layers name it; empty files need none.
///
/// Only content that the node has hashed itself may be inserted, and it is never written again. A file is kept while a
/// layer names it or a `Lease` has it.
final class FileStore: Sendable {
    /// The only name in the data-only directory of a metacopy mount.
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
        var unsynced: Set<FileKey> = []
    }

    let path: String
    /// The disk usage of the files: exact after a scan, and estimated from then on; nil before the first.
    let bytes = Mutex<Int64?>(nil)
    private let salt: [UInt8]
    private let state = Mutex(State())
    private let collecting = Mutex(())

    /// Opens the files of the snapshot store at `root`.
    init(root: String) throws(SnapshotError) {
        path = root + "/files/" + Self.name
        salt = try readFile(root + "/salt") ?? []
    }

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

    func contains(_ key: FileKey) -> Bool { access(path(of: key), F_OK) == 0 }

    /// Opens the unverified content of a regular file that is not empty; errors name `shown`.
    func open(_ kind: LayerEntry.Kind, shown: [UInt8]) throws(SnapshotError) -> FileDescriptor {
        guard let key = key(of: kind) else { throw .failed("open", display(shown), code: ENOENT) }
        // Updating the access time would write the inode.
        do { return try FileDescriptor.open(path(of: key), O_RDONLY | O_NONBLOCK | O_NOFOLLOW | __O_NOATIME) } catch {
            throw .failed("open", display(shown), code: error.code)
        }
    }

    // MARK: Insertion

    /// Moves leased files from their paths below `source` into the store, on all CPUs; duplicates may stay behind.
    ///
    /// A stored file's modification time is that of its insertion, which `LayerVerifier` compares with its layers'.
    func insert(_ files: [(key: FileKey, size: Int64, path: [UInt8])], from source: String) throws(SnapshotError) {
        guard !files.isEmpty else { return }
        let (source, target) = (try FileDescriptor.directory(source), try FileDescriptor.directory(path))
        try ParallelWork.forEach(files.count, inBatchesOf: 256) { batch throws(SnapshotError) in
            for (key, size, path) in files[batch] {
                let (from, to) = (path.cString, key.path.cString)
                guard target.status(of: to) == nil else {
                    if size >= Self.deletedBytesMin { unlinkat(source.number, from, 0) }
                    continue
                }
                guard utimensat(source.number, from, [.omit, .now], AT_SYMLINK_NOFOLLOW) == 0 else {
                    throw .last("utimensat", display(path))
                }
                markUnsynced([key])
                if try SnapshotError.converting(source.move(from, to: to, in: target, shown: display(path))) {
                    bytes.withLock { $0 = $0.map { $0 + size } }
                }
            }
        }
    }

    /// Returns those of `keys` that may be only in the page cache, whoever has inserted them.
    func unsynced(among keys: [FileKey]) -> Set<FileKey> {
        state.withLock { Set(keys.lazy.filter($0.unsynced.contains)) }
    }

    func markUnsynced(_ keys: some Sequence<FileKey>) { state.withLock { $0.unsynced.formUnion(keys) } }

    func markSynced(_ keys: Set<FileKey>) {
        state.withLock { state in
            state.unsynced.subtract(keys)
            if state.unsynced.isEmpty { state.unsynced = [] }
        }
    }

    /// Syncs a few files and their names.
    func sync(_ keys: Set<FileKey>, _ disk: DiskCalls) throws(SnapshotError) {
        let files = try keys.map { key throws(SnapshotError) in try FileDescriptor.file(path(of: key), O_RDONLY) }
        // Start all writes first, so that blocks are allocated in one transaction. On ext4, a commit takes 3.8 ms.
        for file in files { file.startWriteback() }
        for file in files { try file.sync(path, disk) }
        for digit in Set(keys.map { $0.path[0] }) { try syncDirectory(path + display([digit]), disk) }
    }

    // MARK: Removal

    /// Makes the next collection examine files that a layer may no longer name.
    func release(_ keys: some Sequence<FileKey>) { state.withLock { $0.candidates.formUnion(keys) } }

    /// Releases every stored file.
    func releaseAll() throws(SnapshotError) {
        for digit in FileKey.digits {
            let directory = path + display([digit])
            release(
                try FileDescriptor.directory(directory).names(directory).compactMap { FileKey(digits: [digit] + $0) })
        }
    }

    /// Deletes the released files that remain after `subtractNamed` has removed those of all layers.
    func collect(subtractNamed: (inout Set<FileKey>) throws -> Void) throws {
        try collecting.withLock { _ in
            var unnamed = state.withLock { state in
                state.spared = Set(state.leased.keys)
                return exchange(&state.candidates, with: [])
            }
            defer { state.withLock { $0.spared = nil } }
            guard !unnamed.isEmpty else { return }
            do { try subtractNamed(&unnamed) } catch {
                release(unnamed)
                throw error
            }
            for key in unnamed {
                // While the file is open, the unlink frees no blocks, and so holds the lock only briefly.
                let file = try? FileDescriptor.file(path(of: key), O_RDONLY | O_NONBLOCK | O_NOFOLLOW)
                let freed = Int64(file?.status?.st_blocks ?? 0) * 512
                state.withLock { state in
                    guard state.spared?.contains(key) == false else { return _ = state.candidates.insert(key) }
                    state.unsynced.remove(key)
                    if FileTree.remove(path(of: key)) == nil { bytes.withLock { $0 = $0.map { max(0, $0 - freed) } } }
                }
                withExtendedLifetime(file) {}
            }
        }
    }

    /// Deletes a damaged file, although layers name it.
    func remove(_ key: FileKey) throws(SnapshotError) {
        if let failure = FileTree.remove(path(of: key)) { throw SnapshotError(failure) }
        markSynced([key])
    }
}
