internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Synchronization
internal import Transfer

/// Scans a directory on disk into layer entries, without following symbolic links.
struct TreeScanner {
    enum Form {
        /// The upper directory of an unmounted overlay.
        ///
        /// Whiteouts and opaque markers are interpreted, and other overlayfs attributes are removed from the disk.
        case overlayUpper
        /// An ordinary directory.
        case plain
        /// A directory that will be recreated from the layer: whiteouts are kept, and overlayfs attributes are an
        /// error.
        case exact
    }

    let form: Form
    /// Selects the paths of the layer; excluded directories are not entered.
    var filter: (([UInt8], _ isDirectory: Bool) -> Bool)?
    /// Returns a reason to fail the scan at an entry, or nil.
    ///
    /// It is called before any file is read.
    var rejectionReason: ((LayerEntry) -> String?)?
    /// Digests known from an earlier scan.
    var known = FileDigests()
    /// The known content of files that were copied from layers.
    var copied = CopiedContents()
    /// Receives the checksums of the chunks that are hashed.
    var checksums: ChecksumCache?
    /// For a tree with concurrent writers: a directory to create, into which unknown files are copied before reading.
    ///
    /// Paths that vanish during the scan are then omitted.
    var spool: String?
    /// The copies in the `spool`.
    private(set) var spooled = FileLocations()
    private let began = time(nil)

    private(set) var entries: [LayerEntry] = []
    /// The digests of all files in this scan, for the next scan.
    private(set) var digests = FileDigests()
    /// The paths of sockets, which layers cannot store.
    private(set) var sockets: [[UInt8]] = []
    /// The number of files that were read because no digest was known.
    private(set) var filesRead = 0
    /// The entries of hard-linked files, by device and inode number.
    private var groups: [SIMD2<UInt64>: [Int]] = [:]
    /// The files whose content is unknown; they are read on all CPUs after the directory walk.
    private var unread: [Unread] = []
    /// All entries that share each unread file.
    private var unreadNames: [FileDigests.Stamp: [Int]] = [:]

    private struct Unread: Sendable {
        var entry: Int
        var path: [UInt8]
        var size: Int64
        var stamp: FileDigests.Stamp
    }

    /// Larger files are hashed one at a time on all CPUs; smaller files are hashed in parallel.
    private static let largeBytes: Int64 = 16 << 20

    init(form: Form) { self.form = form }

    /// The `digests` that a later scan may rely on.
    ///
    /// File times are coarse, so a write just after a file was read may not change them.
    var settledDigests: FileDigests { spool == nil ? digests : digests.unchanged(since: began - 1) }

    /// Scans everything below `root`; the root's own entry comes last.
    mutating func scan(_ root: FileDescriptor) throws(SnapshotError) {
        var pending: [[UInt8]] = [[]]
        while let path = pending.popLast() {
            let directory: FileDescriptor
            let names: [[UInt8]]
            do throws(SnapshotError) {
                directory = try root.directory(beneath: path)
                names = try directory.names(display(path))
            } catch {
                try ignoreVanished(error)
                continue
            }
            for name in names {
                let childPath = path.isEmpty ? name : path + [UInt8(ascii: "/")] + name
                guard childPath.count <= LayerManifest.pathBytesMax else {
                    throw .unsupported(path: display(childPath), "its path is longer than 4,095 bytes")
                }
                let child = DirectoryEntry(directory: directory, name: name[...], path: childPath)
                do { if try scan(child) { pending.append(childPath) } } catch { try ignoreVanished(error) }
            }
        }
        guard let status = root.status else { throw .last("fstat", "/") }
        entries.append(try entry(of: DirectoryEntry(directory: root, name: [], path: []), status, isBare: false))
        guard let spool else {
            try readFiles(root)
            return linkGroups()
        }
        let vanished = try copyUnread(of: root, to: spool)
        try readFiles(FileDescriptor.directory(spool))
        for file in unread {
            if let content = digests[file.stamp] { spooled.add(content, at: file.path, in: spool) }
        }
        groups = groups.mapValues { $0.filter { !vanished.contains($0) } }
        linkGroups()
        entries = entries.indices.filter { !vanished.contains($0) }.map { entries[$0] }
    }

    private func ignoreVanished(_ error: SnapshotError) throws(SnapshotError) {
        guard spool != nil, error.isOfConcurrentChange else { throw error }
    }

    /// Replaces the unread files with copies; returns the indices of entries whose files have vanished.
    private mutating func copyUnread(of root: FileDescriptor, to spool: String) throws(SnapshotError) -> Set<Int> {
        try makeDirectory(spool)
        var (copies, vanished) = ([Unread](), Set<Int>())
        for file in unread {
            var source: FileDescriptor?
            do throws(SnapshotError) { source = try root.regularFile(beneath: file.path) } catch {
                try ignoreVanished(error)
            }
            guard let source else {
                vanished.formUnion(unreadNames[file.stamp] ?? [])
                continue
            }
            let target = try FileDescriptor.file("\(spool)/\(file.entry)", O_WRONLY | O_CREAT | O_EXCL, mode: 0o600)
            guard let status = source.status else { throw .last("fstat", display(file.path)) }
            do throws(SnapshotError) {
                try FileContent.copy(from: source, to: target, size: Int64(status.st_size), file.path)
            } catch {
                // A file that was truncated meanwhile is used as far as it was copied.
                guard case .unsupported = error else { throw error }
            }
            guard let size = target.status?.st_size else { throw .last("fstat", spool) }
            let name = Array("\(file.entry)".utf8)
            copies.append(Unread(entry: file.entry, path: name, size: Int64(size), stamp: file.stamp))
        }
        unread = copies
        return vanished
    }

    /// Scans one name; returns whether it is a directory to enter.
    private mutating func scan(_ child: DirectoryEntry) throws(SnapshotError) -> Bool {
        let (status, path) = (try child.status(), child.path)
        let type = status.fileType
        if let filter, !filter(path, type == S_IFDIR) { return false }
        if type == S_IFSOCK {
            sockets.append(path)
            return false
        }
        let isBare = spool == nil && type == S_IFREG && Self.hasNoAttributes(child)
        let entry = try entry(of: child, status, isBare: isBare)
        if let why = rejectionReason?(entry) { throw .unsupported(path: entry.displayPath, why) }
        if case .file = entry.kind, status.st_nlink > 1 {
            groups[[UInt64(status.st_dev), UInt64(status.st_ino)], default: []].append(entries.count)
        }
        entries.append(entry)
        return type == S_IFDIR
    }

    /// Whether a regular file certainly has no extended attributes; opening it is faster than using a `/proc` path.
    private static func hasNoAttributes(_ child: DirectoryEntry) -> Bool {
        let file = try? child.directory.open(entry: child.name.cString, O_RDONLY | O_NONBLOCK | O_NOFOLLOW, shown: "")
        return file.flatMap(ExtendedAttributes.exist) == false
    }

    /// Converts a file's status to an entry; `isBare` means that it is known to have no attributes.
    private mutating func entry(
        of child: DirectoryEntry, _ status: stat, isBare: Bool
    ) throws(SnapshotError) -> LayerEntry {
        let (type, path) = (status.fileType, child.path)
        if type == S_IFCHR, status.st_rdev == 0, form != .plain { return .whiteout(path) }
        let (attributes, isOpaque) = isBare ? ([], false) : try attributes(of: child)
        let device = DeviceNumber(status.st_rdev)
        let kind: LayerEntry.Kind
        switch type {
        case S_IFDIR: kind = .directory(isOpaque: isOpaque)
        case S_IFREG: kind = file(at: path, status)
        case S_IFLNK: kind = .symlink(target: try linkTarget(of: child))
        case S_IFCHR: kind = .characterDevice(major: device.major, minor: device.minor)
        case S_IFBLK: kind = .blockDevice(major: device.major, minor: device.minor)
        case S_IFIFO: kind = .fifo
        default: throw .unsupported(path: display(path), "a layer cannot store this file type")
        }
        return LayerEntry(
            path: path, mode: type == S_IFLNK ? 0o777 : UInt16(status.st_mode & 0o7777), uid: status.st_uid,
            gid: status.st_gid,
            modified: FileTime(seconds: Int64(status.st_mtim.tv_sec), nanoseconds: UInt32(status.st_mtim.tv_nsec)),
            attributes: attributes, kind: kind)
    }

    /// Returns the file's content if it is known, and otherwise queues the file for reading.
    private mutating func file(at path: [UInt8], _ status: stat) -> LayerEntry.Kind {
        let size = Int64(status.st_size)
        if let content = copied.content(at: path, size: size) { return .file(size: size, content: content) }
        let stamp = FileDigests.Stamp(status)
        if let content = digests[stamp] ?? known[stamp] {
            digests[stamp] = content
            return .file(size: size, content: content)
        }
        // A hard-linked file is read only once.
        if unreadNames[stamp] == nil {
            unread.append(Unread(entry: entries.count, path: path, size: size, stamp: stamp))
        }
        unreadNames[stamp, default: []].append(entries.count)
        return .file(size: size, content: .empty)
    }

    /// Reads, chunks and hashes the queued files.
    private mutating func readFiles(_ root: FileDescriptor) throws(SnapshotError) {
        filesRead = unread.count
        guard !unread.isEmpty else { return }
        let (files, checksums) = (unread, checksums)
        let contents = Mutex([ChunkedContent?](repeating: nil, count: files.count))
        @Sendable func read(_ index: Int, _ hash: @escaping ContentChunker.HashRanges) throws(SnapshotError) {
            let file = files[index]
            let opened = try root.file(beneath: file.path, O_RDONLY | O_NONBLOCK)
            let content = try FileContent.chunked(
                opened, size: file.size, file.path, hashing: checksums?.recording(hash) ?? hash)
            contents.withLock { $0[index] = content }
        }
        let small = files.indices.filter { files[$0].size < Self.largeBytes }
        // Batch small files to amortise the cost of dispatching.
        let batch = 16
        try ParallelWork.forEach((small.count + batch - 1) / batch) { turn throws(SnapshotError) in
            for index in small[(turn * batch)..<min(small.count, (turn + 1) * batch)] {
                try read(index, ContentChunker.hash)
            }
        }
        for index in files.indices where files[index].size >= Self.largeBytes { try read(index, ParallelWork.hash) }
        for (file, content) in zip(files, contents.withLock { $0 }) {
            guard let content else { preconditionFailure("\(display(file.path)) was not read") }
            digests[file.stamp] = content
            for entry in unreadNames[file.stamp] ?? [] {
                entries[entry].kind = .file(size: file.size, content: content)
            }
        }
    }

    private func linkTarget(of child: DirectoryEntry) throws(SnapshotError) -> [UInt8] {
        try SnapshotError.converting(child.directory.readLink(child.name.cString, shown: display(child.path)))
    }

    /// Reads the attributes that belong in the layer, and whether overlayfs' opaque marker is set.
    private func attributes(
        of child: DirectoryEntry
    ) throws(SnapshotError) -> (attributes: [ExtendedAttribute], isOpaque: Bool) {
        let all = try LayerAttributes.read(child)
        guard !all.isEmpty else { return ([], false) }
        var isOpaque = false
        var kept: [ExtendedAttribute] = []
        for attribute in all {
            guard attribute.name.starts(with: LayerManifest.overlayAttributePrefix) else {
                kept.append(attribute)
                continue
            }
            guard form != .exact else { throw .unsupported(path: display(child.path), "it has an overlayfs attribute") }
            guard form == .overlayUpper else { continue }
            if attribute == LayerAttributes.opaque {
                isOpaque = true
            } else {
                try LayerAttributes.remove(attribute.name, at: child)
            }
        }
        return (kept.sorted(), isOpaque)
    }

    /// Turns all but the first path of each inode into hard links to the first.
    private mutating func linkGroups() {
        for indices in groups.values where indices.count > 1 {
            let sorted = indices.sorted { entries[$0].path.lexicographicallyPrecedes(entries[$1].path) }
            for index in sorted.dropFirst() {
                var first = entries[sorted[0]]
                first.path = entries[index].path
                // They differ if the file was written to during the scan.
                if first == entries[index] { entries[index].kind = .hardlink(target: entries[sorted[0]].path) }
            }
        }
    }
}
