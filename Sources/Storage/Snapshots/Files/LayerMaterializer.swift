internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// Creates the entries of a manifest in an empty directory, in overlayfs format.
///
/// No other process uses the directory, and parents are opened without following symbolic links, so nothing outside it
/// can be reached.
struct LayerMaterializer: Sendable {
    /// Fewer entries are created on one thread.
    private static let parallelEntriesMin = 128
    /// Enough to keep all CPUs busy.
    private static let batchesMax: Int = 256
    /// The owner of a new file.
    private static let creator = (geteuid(), getegid())

    let manifest: LayerManifest
    /// The pinned layer that names the files.
    let layer: Digest
    let store: SnapshotStore
    /// The unpacked layer that it fills, with the record of each entry; without one, files are copied and verified.
    var indexed: (layer: UnpackedLayer, files: [UnpackedLayer.File?])?
    var isStopped: @Sendable () -> Bool = { false }

    /// Fills the directory `path` on all CPUs, and gives it the metadata of the manifest's root.
    func make(in path: String) throws(SnapshotError) {
        let (root, entries) = (try FileDescriptor.directory(path), manifest.entries)
        let made: [Int] = try makeDirectories(in: root)
        // One thread fills each directory, because Btrfs, XFS and tmpfs list it in the order of creation.
        let groups = Dictionary(grouping: made.filter { !entries[$0].isDirectory }) {
            made.count < Self.parallelEntriesMin ? [] : split(entries[$0].path).parent
        }.values.sorted { $0[0] < $1[0] }
        try ParallelWork.forEach(groups.count, inBatchesOf: 1 + groups.count / Self.batchesMax) {
            batch throws(SnapshotError) in
            var finder = EntryFinder(root)
            let open: FileStore.Descriptors = FileStore.Descriptors()
            for index in groups[batch].joined() {
                guard !isStopped() else { throw .cancelled }
                try make(index, at: finder.entry(at: entries[index].path), using: open)
            }
        }
        var finder = EntryFinder(root)
        for entry in entries {
            guard let target = entry.linkTarget else { continue }
            guard entry.isBelowDev || manifest.entry(at: target)?.isUnpackedAsSocket != true else {
                throw .system(call: "mknodat", path: entry.displayPath, code: EPERM)
            }
            let source = try root.entry(beneath: target)
            try finder.entry(at: entry.path).perform("linkat") { directory, name in
                withCPath(source.name) { linkat(source.directory.number, $0, directory, name, 0) }
            }
        }
        // Directories come last, because creating their children changes their times.
        let implied = entries.first?.path.isEmpty == true ? [] : [SnapshotStore.defaultRoot]
        for entry in (implied + made.map { entries[$0] }.filter(\.isDirectory)).reversed() {
            try Self.setMetadata(of: entry, at: finder.entry(at: entry.path))
        }
    }

    /// Creates the directories, or moves them from an earlier version; returns the entries that have not moved with them.
    private func makeDirectories(in root: FileDescriptor) throws(SnapshotError) -> [Int] {
        let reused: ReusedDirectories? = indexed.flatMap { ReusedDirectories(for: $0.layer, with: manifest, in: store) }
        defer { reused?.release() }
        var (finder, made): (EntryFinder, [Int]) = (EntryFinder(root), [])
        for (index, entry) in manifest.entries.enumerated() {
            guard let reused, let indexed, reused.contains(entry) else {
                made.append(index)
                guard entry.isDirectory, !entry.path.isEmpty else { continue }
                try finder.entry(at: entry.path).perform("mkdirat") { mkdirat($0, $1, 0o700) }
                continue
            }
            guard entry.isDirectory, reused.isOutermost(entry) else { continue }
            try reused.move(finder.entry(at: entry.path), of: indexed.layer, records: indexed.files)
        }
        return made
    }

    private func make(_ index: Int, at target: DirectoryEntry, using open: FileStore.Descriptors) throws(SnapshotError)
    {
        let entry = manifest.entries[index]
        func makeNode(_ mode: mode_t, _ major: UInt32 = 0, _ minor: UInt32 = 0) throws(SnapshotError) {
            try target.perform("mknodat") { mknodat($0, $1, mode, DeviceNumber(major: major, minor: minor).encoded) }
        }
        switch entry.kind {
        case .directory, .hardlink: return
        case _ where indexed != nil && entry.isUnpackedAsSocket: try makeNode(S_IFSOCK | 0o600)
        case .whiteout: return try makeNode(S_IFCHR)
        case .file(let size, let content): return try makeFile(index, size: size, content, at: target, using: open)
        case .symlink(let destination): try target.perform("symlinkat") { symlinkat(destination.cString, $0, $1) }
        case .characterDevice(let major, let minor): try makeNode(S_IFCHR | 0o600, major, minor)
        case .blockDevice(let major, let minor): try makeNode(S_IFBLK | 0o600, major, minor)
        case .fifo: try makeNode(S_IFIFO | 0o600)
        }
        try Self.setMetadata(of: entry, at: target)
    }

    private func makeFile(
        _ index: Int, size: Int64, _ content: ChunkedContent, at target: DirectoryEntry,
        using open: FileStore.Descriptors
    ) throws(SnapshotError) {
        let (entry, record) = (manifest.entries[index], indexed?.files[index])
        if let indexed, let record,
            let status = try store.files.take(record, size: size, to: target, of: indexed.layer, using: open)
        {
            let file = try target.directory.file(beneath: target.name, O_RDONLY | O_NONBLOCK)
            let earlier = ExtendedAttributes.exist(on: file) == false ? [] : try LayerAttributes.read(target)
            // SELinux lets nobody remove a label.
            for name in earlier.map(\.name) where !name.elementsEqual("security.selinux".utf8) {
                try LayerAttributes.remove(name, at: target)
            }
            return try Self.setMetadata(of: entry, on: file, isNew: false, replacing: earlier.isEmpty ? status : nil)
        }
        let flags = O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC
        let file = FileDescriptor(try target.perform("openat") { openat($0, $1, flags, 0o600) })
        if size > 0 {
            try FileContent.copy(
                from: store.open(entry.kind, at: entry.path, of: layer), to: file, size: size, entry.path)
            if indexed == nil, try FileContent.chunked(file, size: size, entry.path) != content {
                throw .corruptLayer(layer, "\(entry.displayPath) does not match its digest")
            }
        }
        try Self.setMetadata(of: entry, on: file, isNew: true)
        if let indexed, let record { store.files.add([record], of: indexed.layer) }
    }

    /// Sets the metadata of an open file.
    ///
    /// `isNew` means that this process created the file and still owns it. With its present `status`, equal values are skipped.
    static func setMetadata(
        of entry: LayerEntry, on file: FileDescriptor, isNew: Bool, replacing status: stat? = nil
    ) throws(SnapshotError) {
        let hasOwner: Bool =
            isNew ? (entry.uid, entry.gid) == creator : (entry.uid, entry.gid) == (status?.st_uid, status?.st_gid)
        guard hasOwner || fchown(file.number, entry.uid, entry.gid) == 0 else {
            throw .last("fchown", entry.displayPath)
        }
        let hasMode: Bool = hasOwner && status.map { $0.st_mode & 0o7777 } == mode_t(entry.mode)
        guard hasMode || fchmod(file.number, mode_t(entry.mode)) == 0 else { throw .last("fchmod", entry.displayPath) }
        for attribute in entry.attributes {
            try LayerAttributes.set(attribute, on: file, entry.displayPath)
        }
        let time = timespec(tv_sec: Int(entry.modified.seconds), tv_nsec: Int(entry.modified.nanoseconds))
        guard futimens(file.number, [time, time]) == 0 else { throw .last("futimens", entry.displayPath) }
    }

    /// Sets the owner first, because that clears setuid bits and capabilities, and the times last.
    private static func setMetadata(of entry: LayerEntry, at target: DirectoryEntry) throws(SnapshotError) {
        try target.perform("fchownat") { fchownat($0, $1, entry.uid, entry.gid, AT_SYMLINK_NOFOLLOW) }
        let isLink: Bool = if case .symlink = entry.kind { true } else { false }
        // Only this process creates the entry, and it is not a symbolic link, so the call cannot follow one.
        if !isLink { try target.perform("fchmodat") { fchmodat($0, $1, mode_t(entry.mode), 0) } }
        for attribute in entry.attributes { try LayerAttributes.set(attribute, at: target) }
        if entry.kind == .directory(isOpaque: true) { try LayerAttributes.set(LayerAttributes.opaque, at: target) }
        try setTime(of: entry, at: target)
    }

    static func setTime(of entry: LayerEntry, at target: DirectoryEntry) throws(SnapshotError) {
        let time = timespec(tv_sec: Int(entry.modified.seconds), tv_nsec: Int(entry.modified.nanoseconds))
        try target.perform("utimensat") { utimensat($0, $1, [time, time], AT_SYMLINK_NOFOLLOW) }
    }

    /// Sets the metadata of a layer's root directory at `path`.
    static func setMetadata(ofRoot path: String, to entry: LayerEntry) throws(SnapshotError) {
        try setMetadata(of: entry, at: DirectoryEntry(directory: .directory(path), name: [], path: []))
    }
}
