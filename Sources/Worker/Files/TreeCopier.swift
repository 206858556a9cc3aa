internal import Files
internal import Glibc
internal import PathPatterns
internal import Snapshots
internal import Synchronization
internal import Tasks
internal import Transfer

/// Copies files and trees, preserving owners, modes, times, extended attributes, hard links, devices and holes.
///
/// Blocks its thread.
struct TreeCopier {
    struct Options {
        /// The owner of the copies; nil keeps each entry's owner.
        var owner: (uid: UInt32, gid: UInt32)?
        var mode: CopyMode = .keep
        /// The modification time of the copies; nil keeps each entry's time.
        var time: timespec?
        /// Selects the entries to copy, with their parent directories; nil copies everything.
        var filter: CopyFilter?
        /// Replaces an entry of another type instead of failing.
        var replacesExisting = false

        /// Gives a layer entry the owner, mode and time of its copy.
        func apply(to entry: inout LayerEntry) {
            if let owner { (entry.uid, entry.gid) = (owner.uid, owner.gid) }
            if let time { entry.modified = FileTime(seconds: Int64(time.tv_sec), nanoseconds: UInt32(time.tv_nsec)) }
            if case .symlink = entry.kind { return }
            entry.mode = UInt16(mode.apply(to: UInt32(entry.mode), isDirectory: entry.isDirectory) & 0o7777)
        }
    }

    /// An entry of an open directory.
    private struct DirectoryEntry {
        let directory: FileDescriptor
        let name: [CChar]
        /// The path from the tree's root, without a leading slash.
        let path: [UInt8]

        /// The entry at a resolved location.
        init(_ location: RootedTree.Location, in tree: RootedTree) throws(SystemError) {
            (directory, name) = try tree.openParent(of: location)
            path = Array(location.components.joined(separator: [UInt8(ascii: "/")]))
        }

        /// The entry `name` of `parent`, which is open as `directory`.
        init(_ name: [UInt8], in directory: FileDescriptor, of parent: DirectoryEntry) {
            self.directory = directory
            self.name = name.cString
            path = parent.path.isEmpty ? name : parent.path + [UInt8(ascii: "/")] + name
        }

        /// The path for error messages.
        var shown: String { "/" + String(decoding: path, as: UTF8.self) }

        var status: stat? { directory.status(of: name) }
    }

    private struct Inode: Hashable {
        let device: dev_t
        let number: ino_t
    }

    private struct Entry {
        let source: DirectoryEntry
        let target: DirectoryEntry
        let status: stat
    }

    /// A directory whose entries have all been copied or queued.
    private struct Listed {
        let entry: Entry
        let metadata: DirectoryMetadata
    }

    /// What a target directory takes from its source, as in BuildKit 0.32.
    private enum DirectoryMetadata {
        case all
        /// For an existing directory into which the copy starts.
        case time
        /// For an existing directory that the filter does not select, but that leads to a selected entry.
        case mode
    }

    private static let depthMax = 4096
    /// The maximum number of files queued for parallel copying; each queued directory holds up to four descriptors.
    private static let waitingFilesMax = 2_048
    private static let waitingDirectoriesMax = 16
    /// The approximate size of one thread's batch of adjacent files; threads in the same directory contend for its
    /// lock.
    private static let runBytes: off_t = 4 << 20
    /// Creating a file takes about as long as writing this many bytes.
    private static let fileBytes: off_t = 32 << 10
    /// Files up to this size are copied with one read and write, which costs no more than seeking holes or cloning.
    private static let smallBytes = 32 << 10

    /// The regular files that were created, in order.
    private(set) var copies: [CopiedContents.Copy] = []
    /// The new directories that were left empty, for the commit to fill.
    private(set) var deferred: DirectoryCopyPlan?

    private let options: Options
    private let writes: PendingWrites?
    private let quota: WriteQuota?
    /// The first copy of each file with several hard links, during one `copy`.
    ///
    /// As in BuildKit 0.32, the matches of a wildcard share no links: a later match may replace that first copy.
    private var links: [Inode: (directory: [CChar], name: [CChar])] = [:]
    /// The target directory of the most recent such file, and its path.
    private var lastDirectory: (directory: FileDescriptor, path: [CChar])?
    /// Regular files that are queued for copying; their target names are free.
    private var waiting: [Entry] = []
    /// Directories whose metadata is set after the queued files are copied, children first.
    private var listed: [Listed] = []
    /// The results of `leadsToSelection` during one `copy`, by source path.
    private var searched: [[UInt8]: Bool] = [:]

    /// Creates a copier that reports the bytes it writes to `writes`.
    init(_ options: Options, writes: PendingWrites? = nil, quota: WriteQuota? = nil) {
        self.options = options
        self.writes = writes
        self.quota = quota
    }

    /// Copies the contents and metadata of one directory into another; both paths must be trusted.
    func copyContents(of source: String, into target: String) throws {
        var copier = self
        let from = try RootedTree(source)
        let to = try RootedTree(target)
        let location = RootedTree.Location(components: [], existing: 0)
        try copier.copy(from, location, to: to, location, overwritesMetadata: true)
    }

    /// Copies one entry, whose parent must exist in the target.
    ///
    /// `overwritesMetadata` makes an existing directory take the source's owner, mode and time. With `listing`, the
    /// tree of `from`, the contents of new directories may be `deferred`; this must then be the copier's only copy.
    mutating func copy(
        _ from: RootedTree, _ source: RootedTree.Location, to: RootedTree, _ target: RootedTree.Location,
        overwritesMetadata: Bool, listing: MergedTree? = nil
    ) throws {
        let source = try DirectoryEntry(source, in: from)
        if let listing, options.filter == nil {
            deferred = DirectoryCopyPlan(copying: source.path, in: listing) { [options] in options.apply(to: &$0) }
        }
        try copyEntry(
            source, DirectoryEntry(target, in: to), relative: "", overwritesMetadata: overwritesMetadata,
            isFree: false, depth: 0)
        try finishWaiting()
        (links, lastDirectory, searched) = ([:], nil, [:])
    }

    /// Copies an entry; `isFree` means that this copy created the target's parent, so the name cannot exist.
    private mutating func copyEntry(
        _ source: DirectoryEntry, _ target: DirectoryEntry, relative: String, overwritesMetadata: Bool, isFree: Bool,
        depth: Int
    ) throws {
        guard let status = source.status else { throw OperationError.notFound(path: source.shown) }
        if Self.isWhiteout(status) { return }
        let entry = Entry(source: source, target: target, status: status)
        guard !status.isDirectory else {
            return try copyDirectory(entry, relative, overwritesMetadata, isFree: isFree, depth)
        }
        if !relative.isEmpty, try !isWanted(relative) { return }
        if !isFree { try clear(target, isDirectory: false) }
        if status.st_blocks == 0 { try quota?.charge(DiskUsageMeter.entryBytes, for: target.shown) }
        if status.isRegularFile {
            copies.append(.init(source: source.path, target: target.path, size: Int64(status.st_size)))
        }
        if try linked(status, target) { return }
        switch status.fileType {
        case S_IFREG: waiting.append(entry)
        case S_IFLNK:
            let destination = try source.directory.readLink(source.name, shown: source.shown).cString
            try SystemError.check(symlinkat(destination, target.directory.number, target.name), "symlink", target.shown)
        case S_IFSOCK: return
        default:
            try SystemError.check(
                mknodat(target.directory.number, target.name, status.st_mode, status.st_rdev), "mknod", target.shown)
        }
        if status.fileType != S_IFREG { try copyMetadata(entry) }
        if status.st_nlink > 1 {
            links[Inode(device: status.st_dev, number: status.st_ino)] = (try path(of: target.directory), target.name)
        }
        if waiting.count >= Self.waitingFilesMax { try finishWaiting() }
    }

    /// Returns a directory's path with a trailing slash; it is cached, because all files of a build context are hard
    /// links.
    private mutating func path(of directory: FileDescriptor) throws(SystemError) -> [CChar] {
        if let lastDirectory, lastDirectory.directory === directory { return lastDirectory.path }
        let path = try directory.currentPath(of: [])
        lastDirectory = (directory, path)
        return path
    }

    private mutating func copyDirectory(
        _ entry: Entry, _ relative: String, _ overwritesMetadata: Bool, isFree: Bool, _ depth: Int
    ) throws {
        let (source, target) = (entry.source, entry.target)
        let isSelected = try relative.isEmpty || isWanted(relative)
        guard try isSelected || leadsToSelection(source, relative, depth) else { return }
        let inside = try open(source, depth: depth)
        let isNew = try isFree || clear(target, isDirectory: true)
        if isNew {
            try quota?.charge(DiskUsageMeter.entryBytes, for: target.shown)
            try SystemError.check(mkdirat(target.directory.number, target.name, 0o700), "mkdir", target.shown)
        }
        let result = try open(target, depth: depth)
        let names = isNew && defers(entry) ? [] : try DirectoryListing.names(in: inside, shown: source.shown)
        for name in names {
            let text = String(decoding: name, as: UTF8.self)
            try copyEntry(
                DirectoryEntry(name, in: inside, of: source), DirectoryEntry(name, in: result, of: target),
                relative: relative.isEmpty ? text : "\(relative)/\(text)", overwritesMetadata: true, isFree: isNew,
                depth: depth + 1)
        }
        listed.append(
            Listed(entry: entry, metadata: isNew ? .all : !isSelected ? .mode : overwritesMetadata ? .all : .time))
        if listed.count >= Self.waitingDirectoriesMax { try finishWaiting() }
    }

    private func open(_ entry: DirectoryEntry, depth: Int) throws -> FileDescriptor {
        guard depth < Self.depthMax else {
            throw OperationError.unsupported("\(entry.shown): more than \(Self.depthMax) levels deep")
        }
        return try entry.directory.open(entry: entry.name, O_RDONLY | O_DIRECTORY | O_NOFOLLOW, shown: entry.shown)
    }

    /// Returns whether the filter selects something below a directory; if not, the copy must not touch its target.
    private mutating func leadsToSelection(_ source: DirectoryEntry, _ relative: String, _ depth: Int) throws -> Bool {
        guard options.filter?.entersDirectory(relative) != false else { return false }
        if let known = searched[source.path] { return known }
        let inside = try open(source, depth: depth)
        let leads = try DirectoryListing.names(in: inside, shown: source.shown).contains { name in
            let child = DirectoryEntry(name, in: inside, of: source)
            let path = relative + "/" + String(decoding: name, as: UTF8.self)
            guard let status = child.status, !Self.isWhiteout(status) else { return false }
            return try isWanted(path) || (status.isDirectory && leadsToSelection(child, path, depth + 1))
        }
        searched[source.path] = leads
        return leads
    }

    private static func isWhiteout(_ status: stat) -> Bool { status.fileType == S_IFCHR && status.st_rdev == 0 }

    /// Leaves the contents of a new directory to the commit if possible; returns whether it did.
    private mutating func defers(_ entry: Entry) -> Bool {
        let target = entry.target
        // An inherited default ACL would pass on to the contents.
        guard deferred != nil, CopiedAttributes.of(target.directory.procPath(of: target.name), shown: "").isEmpty
        else { return false }
        return deferred?.add(entry.source.path, as: target.path) ?? false
    }

    private func finish(_ directory: Listed) throws {
        guard directory.metadata != .all else { return try copyMetadata(directory.entry) }
        let (target, status) = (directory.entry.target, directory.entry.status)
        try RootedTree.setMetadata(
            target.directory, target.name, owner: nil, mode: directory.metadata == .mode ? status.st_mode : nil,
            time: options.time ?? status.st_mtim, shown: target.shown)
    }

    /// Returns whether the filter selects the entry itself.
    private func isWanted(_ path: String) throws -> Bool {
        guard let filter = options.filter else { return true }
        try quota?.checkCancellation()
        return filter.selects(path)
    }

    /// Removes an existing target; returns false if it is a directory into which the source is merged.
    @discardableResult
    private func clear(_ target: DirectoryEntry, isDirectory: Bool) throws -> Bool {
        guard let existing = target.status else { return true }
        let isExistingDirectory = existing.isDirectory
        if isDirectory, isExistingDirectory { return false }
        if isDirectory != isExistingDirectory, !options.replacesExisting {
            // A file may replace a file or link, but directories and other types cannot replace each other.
            guard !isDirectory else { throw OperationError.invalid("cannot copy to non-directory: \(target.shown)") }
            throw OperationError.invalid("cannot replace to directory \(target.shown) with file")
        }
        try FileTree.remove(target.name, in: target.directory, shown: target.shown)
        return true
    }

    /// Creates a hard link if another name of the same file has been copied; returns whether it did.
    private mutating func linked(_ status: stat, _ target: DirectoryEntry) throws -> Bool {
        guard status.st_nlink > 1, let first = links[Inode(device: status.st_dev, number: status.st_ino)] else {
            return false
        }
        try finishWaiting()
        let path = first.directory + first.name
        try SystemError.check(linkat(AT_FDCWD, path, target.directory.number, target.name, 0), "link", target.shown)
        return true
    }

    /// Copies the queued files, in parallel if there are enough, and finishes their directories.
    private mutating func finishWaiting() throws {
        let (files, directories) = (exchange(&waiting, with: []), exchange(&listed, with: []))
        let runs = Self.runs(of: files)
        let failures = Mutex<[Int: SystemError]>([:])
        let copy: @Sendable (Int) -> Void = { [self] index in
            do throws(SystemError) {
                for file in files[runs[index]] { try copyFile(file) }
            } catch {
                failures.withLock { $0[index] = error }
            }
        }
        if runs.count < 2 {
            runs.indices.forEach(copy)
        } else {
            BlockingThread.forEach(runs.count, copy)
        }
        if let first = failures.withLock({ $0.min { $0.key < $1.key } }) { throw first.value }
        for directory in directories { try finish(directory) }
    }

    /// Splits files into batches; a batch ends with its directory unless it is still small.
    private static func runs(of files: [Entry]) -> [Range<Int>] {
        var runs: [Range<Int>] = []
        var (start, weight) = (0, off_t(0))
        for (index, file) in files.enumerated() {
            weight += fileBytes + file.status.st_size
            let isLast = index + 1 == files.count
            let endsDirectory = !isLast && files[index + 1].target.directory !== file.target.directory
            guard isLast || weight >= (endsDirectory ? runBytes / 8 : runBytes) else { continue }
            runs.append(start..<index + 1)
            (start, weight) = (index + 1, 0)
        }
        return runs
    }

    /// Copies a regular file, as a reflink if possible and otherwise without its holes.
    ///
    /// Hard links are never used: steps can see the link count, and programs such as gzip reject a file with two links.
    private func copyFile(_ file: Entry) throws(SystemError) {
        try quota?.charge(Int64(file.status.st_blocks) * 512, for: file.target.shown)
        let target = try file.target.directory.open(
            entry: file.target.name, O_WRONLY | O_CREAT | O_EXCL, mode: 0o600, shown: file.target.shown)
        let source = try file.source.directory.open(
            entry: file.source.name, O_RDONLY | O_NOFOLLOW, shown: file.source.shown)
        if file.status.st_size > Self.smallBytes {
            try source.copy(to: target, size: Int64(file.status.st_size), name: file.target.shown)
        } else if file.status.st_size > 0 {
            try source.copyBuffered(0..<Int64(file.status.st_size), to: target, name: file.target.shown)
        }
        writes?.add(Int64(file.status.st_blocks) * 512)
        guard ExtendedAttributes.exist(on: source) != true else { return try copyMetadata(file) }
        // Like `RootedTree.setMetadata`, but avoids three more name lookups.
        let owner = options.owner ?? (file.status.st_uid, file.status.st_gid)
        let mode = options.mode.apply(to: file.status.st_mode, isDirectory: false)
        let time = options.time ?? file.status.st_mtim
        try SystemError.check(fchown(target.number, owner.uid, owner.gid), "chown", file.target.shown)
        try SystemError.check(fchmod(target.number, mode_t(mode & 0o7777)), "chmod", file.target.shown)
        try SystemError.check(futimens(target.number, [time, time]), "utimensat", file.target.shown)
        withExtendedLifetime((source, target)) {}
    }

    private func copyMetadata(_ entry: Entry) throws(SystemError) {
        let (source, target, status) = (entry.source, entry.target, entry.status)
        let isLink = status.fileType == S_IFLNK
        let mode = options.mode.apply(to: status.st_mode, isDirectory: status.isDirectory)
        try RootedTree.setMetadata(
            target.directory, target.name, owner: options.owner ?? (status.st_uid, status.st_gid),
            mode: isLink ? nil : mode,
            attributes: CopiedAttributes.of(source.directory.procPath(of: source.name), shown: source.shown),
            time: options.time ?? status.st_mtim, shown: target.shown)
    }
}
