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
        /// Whiteouts and opaque markers are interpreted.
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
    /// It is called before any file is read, so the entry may lack its content and attributes.
    var rejectionReason: ((LayerEntry) -> String?)?
    /// Called during the directory walk for each file with data that will be read.
    var willRead: ((_ path: [UInt8], _ size: Int64) -> Void)?
    /// Digests known from an earlier scan.
    var known = FileDigests()
    /// The known content of files that were copied from layers.
    var copied = CopiedContents()
    /// Receives the checksums of the chunks that are hashed.
    var checksums: ChecksumCache?
    /// Fails the scan while files are read, if it returns true.
    var isStopped: @Sendable () -> Bool = { false }
    /// The bytes of paths, link targets and attributes that still fit into a manifest.
    ///
    /// Hard links take almost no disk space, so no disk limit bounds the memory of a scan.
    var bytesLeft = LayerManifest.encodedBytesMax

    private(set) var entries: [LayerEntry] = []
    /// The digests of all files in this scan, for the next scan; empty for an upper directory.
    private(set) var digests = FileDigests()
    /// The paths of sockets, which layers cannot store.
    private(set) var sockets: [[UInt8]] = []
    /// The attributes of overlayfs that `entries` omit, and that would have an effect in a lower directory.
    private(set) var markers: [(path: [UInt8], name: [UInt8])] = []
    /// The entries of hard-linked files, by device and inode number.
    private var groups: [SIMD2<UInt64>: [Int]] = [:]
    /// The files whose content is unknown; they are read on all CPUs after the directory walk.
    private var unread: [Unread] = []
    /// The index in `unread` of each file that the walk may find again.
    private var unreadLinks: [FileDigests.Stamp: Int] = [:]
    /// The directories and the files not in `unread` whose attributes are checked after the directory walk.
    private var unchecked: [Int] = []
    /// The stamp of each regular file of a cache mount that may have attributes, by its entry.
    private var stamps: [Int: FileDigests.Stamp] = [:]

    private struct Unread: Sendable {
        var entry: Int
        var path: [UInt8]
        var size: Int64
        var stamp: FileDigests.Stamp
        /// The entries of its other hard links.
        var links: [Int] = []
    }

    /// Larger files are hashed one at a time on all CPUs; smaller files are hashed in parallel.
    private static let largeBytes: Int64 = 16 << 20
    /// The number of entries that a thread takes at once, which amortises the cost of dispatching.
    private static let batchEntries = 16

    init(form: Form) { self.form = form }

    /// Scans everything below `root`; the root's own entry comes last.
    mutating func scan(_ root: FileDescriptor) throws(SnapshotError) {
        var pending: [[UInt8]] = [[]]
        while let path = pending.popLast() {
            let directory = try root.directory(beneath: path)
            for name in try directory.names(display(path)) {
                let childPath = LayerEntry.path(of: name, in: path)
                guard childPath.count <= LayerManifest.pathBytesMax else {
                    throw .unsupported(path: display(childPath), "its path is longer than 4,095 bytes")
                }
                let child = DirectoryEntry(directory: directory, name: name[...], path: childPath)
                if try scan(child) { pending.append(childPath) }
            }
        }
        guard let status = root.status else { throw .last("fstat", "/") }
        entries.append(try entry(of: DirectoryEntry(directory: root, name: [], path: []), status, isBare: false))
        let withAttributes: [Int] = try readFiles(root) + uncheckedWithAttributes(root)
        try addAttributes(to: withAttributes, root)
        for index in withAttributes { stamps[index] = nil }
        digests.withoutAttributes.formUnion(stamps.values)
        linkGroups()
    }

    /// Scans one name; returns whether it is a directory to enter.
    private mutating func scan(_ child: DirectoryEntry) throws(SnapshotError) -> Bool {
        let (status, path) = (try child.status(), child.path)
        let type = status.fileType
        if let filter, !filter(path, type == S_IFDIR) { return false }
        guard status.st_size <= LayerManifest.contentBytesMax else {
            throw .unsupported(path: display(path), "it is larger than \(LayerManifest.contentBytesMax) bytes")
        }
        try charge(path.count + (type == S_IFLNK ? Int(status.st_size) : 0), for: path)
        if type == S_IFSOCK {
            sockets.append(path)
            return false
        }
        // Few entries have attributes, and an open descriptor shows that faster than a `/proc` path.
        let defersAttributes = type == S_IFREG || type == S_IFDIR
        let entry = try entry(of: child, status, isBare: defersAttributes)
        let stamp: FileDigests.Stamp? = form == .exact && type == S_IFREG ? FileDigests.Stamp(status) : nil
        if let stamp, known.withoutAttributes.contains(stamp) {
            digests.withoutAttributes.insert(stamp)
        } else {
            stamps[entries.count] = stamp
            if defersAttributes, unread.last?.entry != entries.count { unchecked.append(entries.count) }
        }
        guard !isStopped() else { throw .cancelled }
        if let why = rejectionReason?(entry) { throw .unsupported(path: entry.displayPath, why) }
        if entry.canHaveHardLinks, status.st_nlink > 1 {
            groups[[UInt64(status.st_dev), UInt64(status.st_ino)], default: []].append(entries.count)
        }
        entries.append(entry)
        return type == S_IFDIR
    }

    private mutating func charge(_ bytes: Int, for path: [UInt8]) throws(SnapshotError) {
        bytesLeft -= bytes
        guard bytesLeft < 0 || entries.count + sockets.count > LayerManifest.entriesMax else { return }
        throw .unsupported(
            path: display(path),
            "a layer has at most \(LayerManifest.entriesMax) entries, and \(LayerManifest.encodedBytesMax >> 20) MiB of "
                + "paths and attributes")
    }

    /// Returns the `unchecked` entries that may have extended attributes.
    private func uncheckedWithAttributes(_ root: FileDescriptor) throws(SnapshotError) -> [Int] {
        let (indices, entries, isMount) = (unchecked, entries, form == .exact)
        let found = Mutex<[Int]>([])
        try ParallelWork.forEach(indices.count, inBatchesOf: Self.batchEntries) { batch throws(SnapshotError) in
            for index in indices[batch] {
                let path = entries[index].path
                let exist: Bool?
                if isMount {
                    exist = (try? LayerAttributes.read(root.entry(beneath: path))).map { !$0.isEmpty }
                } else {
                    exist = (try? root.file(beneath: path, O_RDONLY | O_NONBLOCK)).flatMap(ExtendedAttributes.exist)
                }
                if exist != false { found.withLock { $0.append(index) } }
            }
        }
        return found.withLock { $0 }
    }

    /// Completes the entries at `indices` with their attributes and opaque markers.
    private mutating func addAttributes(to indices: [Int], _ root: FileDescriptor) throws(SnapshotError) {
        var finder = EntryFinder(root)
        for index in indices.sorted() {
            let found = try attributes(of: finder.entry(at: entries[index].path))
            entries[index].attributes = found.attributes
            if entries[index].isDirectory { entries[index].kind = .directory(isOpaque: found.isOpaque) }
        }
    }

    /// Opens a file without updating its access time if that is permitted, so that its inode is not written again.
    private static func open(
        _ path: [UInt8], in root: FileDescriptor, isMount: Bool
    ) throws(SnapshotError) -> FileDescriptor {
        if let file = try? root.contents(beneath: path, isMount: isMount, __O_NOATIME) { return file }
        return try root.contents(beneath: path, isMount: isMount)
    }

    /// Converts a file's status to an entry; `isBare` leaves out its attributes.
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
        case S_IFLNK:
            let target = try SnapshotError.converting(
                child.directory.readLink(child.name.cString, shown: display(path)))
            kind = .symlink(target: target)
        case S_IFCHR: kind = .characterDevice(major: device.major, minor: device.minor)
        case S_IFBLK: kind = .blockDevice(major: device.major, minor: device.minor)
        case S_IFIFO: kind = .fifo
        default: throw .unsupported(path: display(path), "a layer cannot store this file type")
        }
        return LayerEntry(
            path: path, mode: type == S_IFLNK ? 0o777 : UInt16(status.st_mode & 0o7777), uid: status.st_uid,
            gid: status.st_gid,
            modified: FileTime(status.st_mtim),
            attributes: attributes, kind: kind)
    }

    /// Returns the file's content if it is known, and otherwise queues the file for reading.
    private mutating func file(at path: [UInt8], _ status: stat) -> LayerEntry.Kind {
        let size = Int64(status.st_size)
        if size == 0, let kind = copied.files[path] { return kind }
        let stamp = FileDigests.Stamp(status)
        if let content = digests[stamp] ?? known[stamp] {
            digests[stamp] = content
            return .file(size: size, content: content)
        }
        // A file is read only once, even if it has hard links.
        let mayRecur = status.st_nlink > 1
        if mayRecur, let first = unreadLinks[stamp] {
            unread[first].links.append(entries.count)
        } else {
            if mayRecur { unreadLinks[stamp] = unread.count }
            unread.append(Unread(entry: entries.count, path: path, size: size, stamp: stamp))
            if status.st_blocks > 0 { willRead?(path, size) }
        }
        return .file(size: size, content: .empty)
    }

    /// Reads, chunks and hashes the queued files; returns the entries of those that may have extended attributes.
    private mutating func readFiles(_ root: FileDescriptor) throws(SnapshotError) -> [Int] {
        guard !unread.isEmpty else { return [] }
        let (files, checksums, isMount, isStopped) = (unread, checksums, form == .exact, isStopped)
        let contents = Mutex([ChunkedContent?](repeating: nil, count: files.count))
        let withAttributes = Mutex<[Int]>([])
        @Sendable func read(_ index: Int, _ hash: @escaping ContentChunker.HashRanges) throws(SnapshotError) {
            let file = files[index]
            guard !isStopped() else { throw .cancelled }
            let opened = try Self.open(file.path, in: root, isMount: isMount)
            if ExtendedAttributes.exist(on: opened) != false { withAttributes.withLock { $0.append(file.entry) } }
            let content = try FileContent.chunked(
                opened, size: file.size, file.path, hashing: checksums?.recording(hash) ?? hash)
            contents.withLock { $0[index] = content }
        }
        let small = files.indices.filter { files[$0].size < Self.largeBytes }
        try ParallelWork.forEach(small.count, inBatchesOf: Self.batchEntries) { batch throws(SnapshotError) in
            for index in small[batch] { try read(index, ContentChunker.hash) }
        }
        for index in files.indices where files[index].size >= Self.largeBytes { try read(index, ParallelWork.hash) }
        for (file, content) in zip(files, contents.withLock { $0 }) {
            guard let content else { preconditionFailure("\(display(file.path)) was not read") }
            if form != .overlayUpper { digests[file.stamp] = content }
            entries[file.entry].kind = .file(size: file.size, content: content)
            for link in file.links { entries[link].kind = .file(size: file.size, content: content) }
        }
        return withAttributes.withLock { $0 }
    }

    /// Reads the attributes that belong in the layer, and whether overlayfs' opaque marker is set.
    private mutating func attributes(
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
            if form == .overlayUpper, attribute == LayerAttributes.opaque { isOpaque = true }
            guard !LayerAttributes.upperOnlyNames.contains(attribute.name) else { continue }
            try charge(attribute.name.count, for: child.path)
            markers.append((child.path, attribute.name))
        }
        try charge(kept.reduce(0) { $0 + $1.name.count + $1.value.count }, for: child.path)
        return (kept.sorted(), isOpaque)
    }

    /// Turns all but the first path of each inode into hard links to the first.
    private mutating func linkGroups() {
        for indices in groups.values where indices.count > 1 {
            let sorted = indices.sorted { entries[$0].path.lexicographicallyPrecedes(entries[$1].path) }
            for index in sorted.dropFirst() {
                let first = entries[sorted[0]].at(entries[index].path)
                // They differ if the file was written to during the scan.
                if first == entries[index] { entries[index].kind = .hardlink(target: entries[sorted[0]].path) }
            }
        }
    }
}
