internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// The directory of one layer, whether committed, staged or being pulled.
///
/// `fs` is the content in overlayfs format, `manifest` its canonical encoding, and `chunks` the chunk index. The marker
/// `unsynced` exists until a large pulled layer is on disk. It is durable before the layer is published, and contains
/// the boot id of the kernel whose page cache has the layer. During a `BackgroundCopy`, it lists the source layers.
struct LayerDirectory: Sendable, Hashable {
    /// Up to this many files are synced individually; for more, syncing the whole file system is cheaper.
    static let filesSyncedSinglyMax = 32
    private static let sourcesPrefix = "sources: "

    let path: String

    var contentPath: String { path + "/fs" }
    var manifestPath: String { path + "/manifest" }
    var chunksPath: String { path + "/chunks" }
    private var markPath: String { path + "/unsynced" }

    // MARK: Content

    /// Reads the encoded manifest; returns nil if it is missing or does not match `layer`.
    func encodedManifest(of layer: Digest) throws(SnapshotError) -> [UInt8]? {
        guard let bytes = try readFile(manifestPath), Digest.of(bytes) == layer else { return nil }
        return bytes
    }

    func write(_ manifest: LayerManifest) throws(SnapshotError) {
        try FileDescriptor.create(manifestPath, content: manifest.encoded())
    }

    // MARK: Durability

    /// Whether a layer is small enough to be synced file by file.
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

    /// Syncs each file of the layer, but not the entry in its parent directory.
    func syncSingly(_ manifest: LayerManifest, _ disk: DiskCalls) throws(SnapshotError) {
        let file = try FileDescriptor.file(manifestPath, O_RDONLY)
        let content = try FileDescriptor.directory(contentPath)
        // Start all writes first, so that blocks are allocated in one transaction; fsync reports failures. On ext4, a
        // commit takes 3.8 ms.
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

    /// Durably marks the layer as not yet synced.
    func markUnsynced(_ disk: DiskCalls) throws(SnapshotError) {
        try FileDescriptor.create(markPath, content: Self.bootID() ?? []).sync(markPath, disk)
        try syncDirectory(path, disk)
    }

    /// Marks the layer as lacking files that are to be copied from `sources`; the caller syncs the marker.
    func markIncomplete(sources: [Digest]) throws(SnapshotError) {
        try FileDescriptor.create(
            markPath, content: Array((Self.sourcesPrefix + sources.map(\.hex).joined(separator: " ")).utf8))
    }

    /// The argument of `markIncomplete`; nil if the layer has no such marker.
    var markedSources: [Digest]? {
        let text = String(decoding: (try? readFile(markPath)) ?? [], as: UTF8.self)
        guard text.hasPrefix(Self.sourcesPrefix) else { return nil }
        return text.dropFirst(Self.sourcesPrefix.count).split(separator: " ").compactMap { Digest(hex: String($0)) }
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

    private static func bootID() -> [UInt8]? {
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
