internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// The directory of one layer, whether committed, staged or being pulled.
///
/// `manifest` is its canonical encoding, `chunks` the chunk index, and `files` the `FileList`. The marker `unsynced`
/// exists until a large pulled layer is on disk. It is durable before the layer is published, and contains the boot id
/// of the kernel whose page cache has the layer.
struct LayerDirectory: Sendable, Hashable {
    /// Up to this many new files are synced individually; for more, syncing the whole file system is cheaper.
    static let filesSyncedSinglyMax = 32

    let path: String

    var manifestPath: String { path + "/manifest" }
    var chunksPath: String { path + "/chunks" }
    var fileListPath: String { path + "/files" }
    private var markPath: String { path + "/unsynced" }

    // MARK: Content

    /// Reads the encoded manifest; returns nil if it is missing, unreadable or does not match `layer`.
    func encodedManifest(of layer: Digest) throws(SnapshotError) -> [UInt8]? {
        do { return try readFile(manifestPath).flatMap { Digest.of($0) == layer ? $0 : nil } } catch {
            guard case .corruptLayer = LayerFileReader.asDamage(error, of: layer) else { throw error }
            return nil
        }
    }

    /// Like `encodedManifest`, but decodes it.
    func manifest(of layer: Digest) throws(SnapshotError) -> LayerManifest? {
        try encodedManifest(of: layer).flatMap { try? LayerManifest(decoding: $0) }
    }

    func write(_ manifest: LayerManifest) throws(SnapshotError) {
        try FileDescriptor.create(manifestPath, content: manifest.encoded())
    }

    /// Records that the store has all files of the layer from now on.
    func markSealed() throws(SnapshotError) {
        guard utimensat(AT_FDCWD, manifestPath, nil, 0) == 0 else { throw .last("utimensat", manifestPath) }
    }

    /// The time of `markSealed`.
    var sealed: FileTime? { stat.of(manifestPath).map { FileTime($0.st_mtim) } }

    // MARK: Flags

    /// A fact about the layer on this node, which is an extended attribute of its directory.
    enum Flag: String {
        /// A step's Git index has the inodes of its files.
        case inGitIndex = "git"
        /// It was deduplicated; if it is unpacked again, builds still use it.
        case deduplicated
        /// A `COPY` has made it, so no step has seen earlier inodes of its files.
        case copied
    }

    func has(_ flag: Flag) -> Bool {
        (try? ExtendedAttributes.value(of: UserNamespace.attributePrefix + flag.rawValue, at: path, shown: path)) != nil
    }

    func set(_ flag: Flag) {
        try? ExtendedAttributes.set(UserNamespace.attributePrefix + flag.rawValue, to: [1], at: path, shown: path)
    }

    // MARK: Durability

    /// Durably marks the layer as not yet synced.
    func markUnsynced(_ disk: DiskCalls) throws(SnapshotError) {
        try FileDescriptor.create(markPath, content: Self.bootID() ?? []).sync(markPath, disk)
        try syncDirectory(path, disk)
    }

    /// The inode of the file that marks the layer as not synced; nil if there is none.
    var unsyncedMark: UInt64? { stat.of(markPath).map { UInt64($0.st_ino) } }

    /// Removes the marker only if it has this inode, because the layer's directory may have been replaced.
    func removeMark(_ inode: UInt64, _ disk: DiskCalls) {
        if unsyncedMark == inode { _ = disk.unlink(markPath) }
    }

    /// Whether the layer was marked since the last boot, so that the page cache has all of it.
    func isInPageCache() throws(SnapshotError) -> Bool {
        guard let boot = Self.bootID() else { return false }
        return try readFile(markPath) == boot
    }

    static func bootID() -> [UInt8]? {
        FileDescriptor.text(at: "/proc/sys/kernel/random/boot_id").flatMap { $0.isEmpty ? nil : Array($0.utf8) }
    }
}

/// Reads a file of the store; returns nil if it does not exist.
func readFile(_ path: String) throws(SnapshotError) -> [UInt8]? {
    let file: FileDescriptor
    do throws(SystemError) { file = try FileDescriptor.open(path, O_RDONLY) } catch {
        if error.code == ENOENT { return nil }
        throw SnapshotError(error)
    }
    guard let size = file.status?.st_size else { throw .last("fstat", path) }
    return try SnapshotError.converting(file.bytes(at: 0, count: Int(size), name: path))
}
