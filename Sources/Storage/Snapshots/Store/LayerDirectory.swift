internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// The directory of one layer: in place, being made, or coming from peers.
///
/// `fs` is the layer in overlayfs' own form, `manifest` its canonical encoding and `chunks` an index of where its chunks
/// are. `unsynced` is there until a large layer from peers is on the disk: it is durable before the layer is in place, and
/// has the boot id of the kernel whose page cache holds the layer.
struct LayerDirectory: Sendable, Hashable {
    /// Up to so many files are synced one by one; for more, writing back the file system as a whole is cheaper.
    private static let filesSyncedSinglyMax = 32

    let path: String

    var contentPath: String { path + "/fs" }
    var manifestPath: String { path + "/manifest" }
    var chunksPath: String { path + "/chunks" }
    private var markPath: String { path + "/unsynced" }

    // MARK: Content

    /// The manifest's bytes when they are those of `layer`; nil when there are none or others.
    func encodedManifest(of layer: Digest) throws(SnapshotError) -> [UInt8]? {
        guard let bytes = try readFile(manifestPath), Digest.of(bytes) == layer else { return nil }
        return bytes
    }

    func write(_ manifest: LayerManifest) throws(SnapshotError) {
        try FileDescriptor.create(manifestPath, content: manifest.encoded())
    }

    // MARK: Durability

    /// Whether so little of a layer is to be synced that it is not worth writing back the whole file system.
    static func isSyncedSingly(_ manifest: LayerManifest) -> Bool {
        var synced = 0
        for entry in manifest.entries {
            switch entry.kind {
            case .file, .directory: synced += 1
            default: continue
            }
            if synced > filesSyncedSinglyMax { return false }
        }
        return true
    }

    /// Makes all of the layer durable file by file, except the directory's own name.
    func syncSingly(_ manifest: LayerManifest, _ disk: DiskCalls) throws(SnapshotError) {
        let file = try FileDescriptor.file(manifestPath, O_RDONLY)
        let content = try FileDescriptor.directory(contentPath)
        // Blocks are allocated now, all in one transaction; a failure shows in fsync. Measured on ext4: 3.8 ms a commit.
        for entry in manifest.entries {
            guard case .file = entry.kind else { continue }
            try content.file(beneath: entry.path, O_RDONLY | O_NONBLOCK).startWriteback()
        }
        file.startWriteback()
        for entry in manifest.entries where !entry.path.isEmpty {
            switch entry.kind {
            case .file: try content.file(beneath: entry.path, O_RDONLY | O_NONBLOCK).sync(entry.displayPath, disk)
            case .directory: try content.directory(beneath: entry.path).sync(entry.displayPath, disk)
            default: continue
            }
        }
        try content.sync(contentPath, disk)
        try file.sync(manifestPath, disk)
        try syncDirectory(path, disk)
    }

    /// Says durably that the layer is not on the disk yet.
    func markUnsynced(_ disk: DiskCalls) throws(SnapshotError) {
        try FileDescriptor.create(markPath, content: Self.bootID() ?? []).sync(markPath, disk)
        try syncDirectory(path, disk)
    }

    /// The inode of the file that marks the layer as not synced; nil if there is none.
    var unsyncedMark: UInt64? { stat.of(markPath).map { UInt64($0.st_ino) } }

    /// Takes the mark away that has this inode, and no other: another layer directory may have come to the same name.
    func removeMark(_ inode: UInt64, _ disk: DiskCalls) {
        if unsyncedMark == inode { _ = disk.unlink(markPath) }
    }

    /// Whether the kernel that runs now had all of the layer when it was marked.
    func isInPageCache() throws(SnapshotError) -> Bool {
        guard let boot = Self.bootID() else { return false }
        return try readFile(markPath) == boot
    }

    private static func bootID() -> [UInt8]? {
        FileDescriptor.text(at: "/proc/sys/kernel/random/boot_id").flatMap { $0.isEmpty ? nil : Array($0.utf8) }
    }
}

/// All bytes of a file of ours; nil when it is not there.
func readFile(_ path: String) throws(SnapshotError) -> [UInt8]? {
    let file: FileDescriptor
    do throws(SystemError) { file = try FileDescriptor.open(path, O_RDONLY) } catch {
        if error.code == ENOENT { return nil }
        throw SnapshotError(error)
    }
    var status = stat()
    guard fstat(file.number, &status) == 0 else { throw .last("fstat", path) }
    var bytes = [UInt8](repeating: 0, count: Int(status.st_size))
    let result = bytes.withUnsafeMutableBytes { raw in
        Result { () throws(SnapshotError) in try file.fill(raw, at: 0, path) }
    }
    _ = try result.get()
    return bytes
}
