internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// Creates the entries of a manifest in an empty directory, in overlayfs format.
///
/// No other process uses the directory, and parents are opened without following symbolic links, so nothing outside it
/// can be reached.
struct LayerMaterializer: Sendable {
    /// The number of adjacent entries that one thread creates; threads contend only within a directory.
    private static let batchEntries = 128
    /// The owner of a new file; asking for it took a twentieth of the time of a metacopy file.
    private static let creator = (geteuid(), getegid())

    let manifest: LayerManifest
    /// The pinned layer that names the files.
    let layer: Digest
    let store: SnapshotStore
    let mount: LayerMount
    /// Whether copies are hashed and compared with the manifest.
    var verifies = false
    var isStopped: @Sendable () -> Bool = { false }

    /// Fills the directory `path` on all CPUs, and gives it the metadata of the manifest's root.
    func make(in path: String) throws(SnapshotError) {
        let (root, entries) = (try FileDescriptor.directory(path), manifest.entries)
        let directories = entries.filter(\.isDirectory)
        var finder = EntryFinder(root)
        for entry in directories where !entry.path.isEmpty {
            try finder.entry(at: entry.path).perform("mkdirat") { mkdirat($0, $1, 0o700) }
        }
        try ParallelWork.forEach(entries.count, inBatchesOf: Self.batchEntries) { batch throws(SnapshotError) in
            guard !isStopped() else { throw .unsupported(path: path, "the operation was cancelled") }
            var finder = EntryFinder(root)
            for entry in entries[batch] where !entry.isDirectory { try make(entry, at: finder.entry(at: entry.path)) }
        }
        for entry in entries {
            guard let target = entry.linkTarget else { continue }
            let source = try root.entry(beneath: target)
            try finder.entry(at: entry.path).perform("linkat") { directory, name in
                withCPath(source.name) { linkat(source.directory.number, $0, directory, name, 0) }
            }
        }
        // Directories come last, because creating their children changes their times.
        let implied = entries.first?.path.isEmpty == true ? [] : [SnapshotStore.defaultRoot]
        for entry in (implied + directories).reversed() {
            try Self.setMetadata(of: entry, at: finder.entry(at: entry.path))
        }
    }

    private func make(_ entry: LayerEntry, at target: DirectoryEntry) throws(SnapshotError) {
        func makeNode(_ mode: mode_t, _ major: UInt32 = 0, _ minor: UInt32 = 0) throws(SnapshotError) {
            try target.perform("mknodat") { mknodat($0, $1, mode, DeviceNumber(major: major, minor: minor).encoded) }
        }
        switch entry.kind {
        case .directory, .hardlink: return
        case .whiteout: return try makeNode(S_IFCHR)
        case .file(let size, let content): return try makeFile(entry, size: size, content, at: target)
        case .symlink(let destination): try target.perform("symlinkat") { symlinkat(destination.cString, $0, $1) }
        case .characterDevice(let major, let minor): try makeNode(S_IFCHR | 0o600, major, minor)
        case .blockDevice(let major, let minor): try makeNode(S_IFBLK | 0o600, major, minor)
        case .fifo: try makeNode(S_IFIFO | 0o600)
        }
        try Self.setMetadata(of: entry, at: target)
    }

    private func makeFile(
        _ entry: LayerEntry, size: Int64, _ content: ChunkedContent, at target: DirectoryEntry
    ) throws(SnapshotError) {
        let flags = O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC
        let file = FileDescriptor(try target.perform("openat") { openat($0, $1, flags, 0o600) })
        defer { withExtendedLifetime(file) {} }
        let key = mount == .metacopy ? store.files.key(of: entry.kind) : nil
        if key != nil {
            guard ftruncate(file.number, off_t(size)) == 0 else { throw .last("ftruncate", entry.displayPath) }
        } else if size > 0 {
            try FileContent.copy(
                from: store.open(entry.kind, at: entry.path, of: layer), to: file, size: size, entry.path)
            if verifies, try FileContent.chunked(file, size: size, entry.path) != content {
                throw .corruptLayer(layer, "\(entry.displayPath) does not match its digest")
            }
        }
        try Self.setMetadata(of: entry, on: file, isNew: true)
        // ext4 lists the attributes that fit into the inode first, so these must not displace the file's own.
        for mark in key.map(LayerAttributes.redirecting) ?? [] {
            try LayerAttributes.set(mark, on: file, entry.displayPath)
        }
    }

    /// Sets the metadata of an open file.
    ///
    /// `isNew` means that this process created the file and still owns it.
    static func setMetadata(of entry: LayerEntry, on file: FileDescriptor, isNew: Bool) throws(SnapshotError) {
        if !isNew || (entry.uid, entry.gid) != creator {
            guard fchown(file.number, entry.uid, entry.gid) == 0 else { throw .last("fchown", entry.displayPath) }
        }
        guard fchmod(file.number, mode_t(entry.mode)) == 0 else { throw .last("fchmod", entry.displayPath) }
        for attribute in entry.attributes {
            try LayerAttributes.set(attribute, on: file, entry.displayPath)
        }
        let time = timespec(tv_sec: Int(entry.modified.seconds), tv_nsec: Int(entry.modified.nanoseconds))
        guard futimens(file.number, [time, time]) == 0 else { throw .last("futimens", entry.displayPath) }
    }

    /// Sets the owner first, because that clears setuid bits and capabilities, and the times last.
    private static func setMetadata(of entry: LayerEntry, at target: DirectoryEntry) throws(SnapshotError) {
        try target.perform("fchownat") { fchownat($0, $1, entry.uid, entry.gid, AT_SYMLINK_NOFOLLOW) }
        var isLink = false
        if case .symlink = entry.kind { isLink = true }
        // Only this process creates the entry, and it is not a symbolic link, so the call cannot follow one.
        if !isLink { try target.perform("fchmodat") { fchmodat($0, $1, mode_t(entry.mode), 0) } }
        for attribute in entry.attributes { try LayerAttributes.set(attribute, at: target) }
        if entry.kind == .directory(isOpaque: true) { try LayerAttributes.set(LayerAttributes.opaque, at: target) }
        let time = timespec(tv_sec: Int(entry.modified.seconds), tv_nsec: Int(entry.modified.nanoseconds))
        try target.perform("utimensat") { utimensat($0, $1, [time, time], AT_SYMLINK_NOFOLLOW) }
    }

    /// Sets the metadata of a layer's root directory at `path`.
    static func setMetadata(ofRoot path: String, to entry: LayerEntry) throws(SnapshotError) {
        try setMetadata(of: entry, at: DirectoryEntry(directory: .directory(path), name: [], path: []))
    }
}
