internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Synchronization
internal import Transfer

/// A layer as the directory that overlayfs mounts, which may have the only copy of its files.
///
/// In `unpacked/<layer>-<number>`, `fs` is that directory and `index` lists its files. An extended attribute says that
/// both are complete. It has the boot id until they are synced, and the inode number, which a copy of the root directory
/// does not keep. Without a valid one, no file is used before it has been hashed again.
final class UnpackedLayer: Sendable {
    enum Origin: String {
        /// The upper directory of a step.
        case step
        case manifest
        /// Made from the manifest of a step's layer, whose Git index has the inodes of the step's own directory.
        case manifestWithGitIndex
        /// Never mounted, because its files have arbitrary names; so is any retired directory that another process has left.
        case staging
    }

    /// A record of the index: the key, 8 bytes of usage and 2 of path length, little-endian, and then the path.
    struct File: Sendable {
        fileprivate static let headBytes = 26

        let key: FileKey
        /// The estimated disk usage.
        let bytes: Int64
        let path: [UInt8]
        /// The position in the index.
        let offset: Int

        fileprivate var end: Int { offset + Self.headBytes + path.count }
    }

    struct State {
        var isComplete = false
        /// Whether it will never be mounted again, so that its files may be moved once it has no users.
        var isRetired = false
        var users = 0
        /// Whether `FileStore` has deleted its own copies of the files.
        var isCompared = false
        /// Only `Durability` decides on this and on the next.
        var isSynced = false
        /// `WriteBack.failures` before its first write.
        var earlierFailures = 0
        fileprivate var usage: TreeDiskUsage?
        /// Whether files may have left it.
        fileprivate(set) var hasMoves: Bool = false
        fileprivate var isRetiredOnDisk = false
    }

    private static let attribute = UserNamespace.attributePrefix + "state"
    private static let boot = Durability.bootID.map { String(Digest.of($0).hex.prefix(16)) }

    let layer: Digest
    let path: String
    let origin: Origin
    let sample: FileSample
    /// Whether this process has made it.
    let isNew: Bool
    let state = Mutex(State())

    var root: String { path + "/fs" }
    var indexPath: String { path + "/index" }

    /// Creates the index, but not `root`; the caller is the first user.
    init(_ layer: Digest, files: [File], from origin: Origin, in parent: String) throws(SnapshotError) {
        self.layer = layer
        self.origin = origin
        sample = FileSample(files)
        isNew = true
        path = "\(parent)/\(layer.hex)-\(UInt64.random(in: 0 ... .max))"
        state.withLock { $0.users = 1 }
        var bytes: [UInt8] = []
        for file in files {
            withUnsafeBytes(of: file.key.bits.littleEndian) { bytes += $0 }
            withUnsafeBytes(of: file.bytes.littleEndian) { bytes += $0 }
            withUnsafeBytes(of: UInt16(file.path.count).littleEndian) { bytes += $0 }
            bytes += file.path
        }
        try makeDirectory(path)
        do { try FileDescriptor.create(indexPath, content: bytes + FileList.checksum(bytes[...])) } catch {
            FileTree.remove(path)
            throw error
        }
    }

    /// Reads what another process has made; nil unless it is known to be complete.
    init?(reading name: String, in parent: String, files: [File]) {
        path = parent + "/" + name
        let value = try? ExtendedAttributes.value(of: Self.attribute, at: path, shown: name)
        let fields = String(decoding: value ?? [], as: UTF8.self).split(separator: " ").map(String.init)
        guard let layer = Digest(hex: name.prefix { $0 != "-" }), fields.count == 3,
            UInt(fields[0]) == stat.of(path)?.st_ino, fields[2] == "synced" || fields[2] == Self.boot
        else { return nil }
        let known = Origin(rawValue: fields[1])
        self.layer = layer
        origin = known ?? .staging
        sample = FileSample(files)
        isNew = false
        state.withLock {
            $0.isComplete = true
            $0.isSynced = fields[2] == "synced"
            $0.isRetired = known == nil
        }
    }

    // MARK: The index

    /// Returns the record of each entry; nil unless it is a file with content.
    static func files(of manifest: LayerManifest, in store: FileStore) -> [File?] {
        var last: File?
        return manifest.entries.map { entry in
            guard let key = store.key(of: entry.kind) else { return nil }
            last = File(key: key, bytes: FileList.usage(of: entry.kind), path: entry.path, after: last)
            return last
        }
    }

    /// Reads the index in a directory; nil if it is missing or damaged.
    static func files(in path: String) -> [File]? {
        guard let bytes = FileList.readChecked(path + "/index") else { return nil }
        var files: [File] = []
        while case let offset = files.last?.end ?? 0, let file = decode(bytes[offset...], at: offset) {
            files.append(file)
        }
        return files
    }

    /// Reads one record of an open index; nil if it is missing or damaged.
    func file(at offset: Int, in index: FileDescriptor) throws(SnapshotError) -> File? {
        // Nearly all paths are short.
        for capacity in [256, File.headBytes + LayerManifest.pathBytesMax] {
            let bytes = try [UInt8](unsafeUninitializedCapacity: capacity) { buffer, count throws(SnapshotError) in
                count = try index.read(into: .init(buffer), at: Int64(offset), path)
            }
            if let file = Self.decode(bytes[...], at: offset) { return file }
        }
        return nil
    }

    private static func decode(_ bytes: ArraySlice<UInt8>, at offset: Int) -> File? {
        bytes.withUnsafeBytes { raw in
            guard raw.count >= File.headBytes else { return nil }
            let length = Int(UInt16(littleEndian: raw.loadUnaligned(fromByteOffset: 24, as: UInt16.self)))
            guard raw.count >= File.headBytes + length else { return nil }
            return File(
                key: FileKey(bits: UInt128(littleEndian: raw.loadUnaligned(as: UInt128.self))),
                bytes: Int64(littleEndian: raw.loadUnaligned(fromByteOffset: 16, as: Int64.self)),
                path: Array(raw[File.headBytes..<File.headBytes + length]), offset: offset)
        }
    }

    // MARK: State

    /// Changes the state, also on disk.
    func update(_ change: (inout State) -> Void) {
        state.withLock { state in
            change(&state)
            _ = write(state)
        }
    }

    /// Returns false if the attribute may have an earlier state.
    private func write(_ state: State) -> Bool {
        guard state.isComplete, let inode = stat.of(path)?.st_ino else { return true }
        let text =
            "\(inode) \(state.isRetired ? "retired" : origin.rawValue) \(state.isSynced ? "synced" : Self.boot ?? "")"
        // The disk may be full.
        return (try? ExtendedAttributes.set(Self.attribute, to: Array(text.utf8), at: path, shown: path)) != nil
            || (try? ExtendedAttributes.remove(Self.attribute, at: path, shown: path)) != nil
    }

    /// Returns whether its files may be moved or deleted; if so, not even a power failure makes it mountable again.
    func allowsMoves(_ disk: DiskCalls) -> Bool { state.withLock { allowMoves(&$0, disk) } }

    /// Like `allowsMoves`, if no file has left yet; until `release`, only the caller may move any.
    func claim(_ disk: DiskCalls) -> Bool {
        state.withLock { state in
            guard !state.hasMoves, allowMoves(&state, disk) else { return false }
            state.users += 1
            return true
        }
    }

    private func allowMoves(_ state: inout State, _ disk: DiskCalls) -> Bool {
        guard state.isRetired, state.users == 0 else { return false }
        if !state.isRetiredOnDisk, write(state) { state.isRetiredOnDisk = (try? syncDirectory(path, disk)) != nil }
        state.hasMoves = state.isRetiredOnDisk
        return state.isRetiredOnDisk
    }

    /// Ends a use; that of a mount sets `lastMounted`.
    func release(afterMount: Bool = false) {
        if afterMount { utimensat(AT_FDCWD, path, nil, 0) }
        state.withLock { $0.users -= 1 }
    }

    /// The usage of a mountable directory, which does not change.
    var diskUsage: TreeDiskUsage {
        if let known = state.withLock(\.usage) { return known }
        let usage: TreeDiskUsage = TreeDiskUsage.cached(path, storedAt: indexPath)
        if !usage.isShared { state.withLock { $0.usage = usage } }
        return usage
    }

    var lastMounted: FileTime { stat.of(path).map { FileTime($0.st_mtim) } ?? FileTime() }
}

extension UnpackedLayer.File {
    /// Creates the record that follows another one in an index.
    init(key: FileKey, bytes: Int64, path: [UInt8], after previous: Self?) {
        self.init(key: key, bytes: bytes, path: path, offset: previous?.end ?? 0)
    }
}

extension FileTime {
    init(_ time: timespec) { self.init(seconds: Int64(time.tv_sec), nanoseconds: UInt32(time.tv_nsec)) }
}
