internal import Dispatch
internal import Files
internal import Glibc
internal import PathPatterns
internal import Snapshots
internal import Synchronization

/// Copies files and trees with everything that belongs to them: owner, mode, times, extended attributes, hard links,
/// devices, holes.
///
/// Blocks its thread.
struct TreeCopier {
    private typealias DirectoryEntry = FileCopy.DirectoryEntry

    struct Options {
        /// Owner of what is copied; nil keeps each entry's own.
        var owner: (uid: UInt32, gid: UInt32)?
        var mode: CopyMode = .keep
        /// Modification time of what is copied; nil keeps each entry's own.
        var time: timespec?
        /// Only what it selects is copied, with the directories that lead there; nil is everything.
        var filter: CopyFilter?
        /// Replaces an entry of another type instead of failing.
        var replacesExisting = false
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

    /// A directory whose entries are all made or waiting.
    private struct Listed {
        let entry: Entry
        /// It is new and was only made for what it might lead to.
        let isRemovedIfEmpty: Bool
        let takesMetadata: Bool
    }

    private static let depthMax = 4096
    /// Files that wait to be copied side by side, at most; a directory that waits holds up to four descriptors.
    private static let waitingFilesMax = 2_048
    private static let waitingDirectoriesMax = 16
    /// Threads that make files in one directory wait for its lock, so each takes a run of neighbours of about this weight.
    private static let runBytes: off_t = 4 << 20
    /// Making a file takes about as long as writing so many bytes.
    private static let fileBytes: off_t = 32 << 10

    /// The regular files that were made, in order.
    private(set) var copies: [CopiedContents.Copy] = []

    private let options: Options
    private let writes: PendingWrites?
    private let quota: WriteQuota?
    /// Where the first name of each file with several went.
    private var links: [Inode: (directory: [CChar], name: [CChar])] = [:]
    /// The target directory of the last such file, and its path.
    private var lastDirectory: (directory: FileDescriptor, path: [CChar])?
    /// Regular files that have room in the target and are not copied yet.
    private var waiting: [Entry] = []
    /// Directories that get their metadata after those files, children first.
    private var listed: [Listed] = []

    /// Tells `writes` how much it has written.
    init(_ options: Options, writes: PendingWrites? = nil, quota: WriteQuota? = nil) {
        self.options = options
        self.writes = writes
        self.quota = quota
    }

    /// Copies what is in one directory into another, with the directory's own metadata.
    ///
    /// Both are paths of ours.
    func copyContents(of source: String, into target: String) throws {
        var copier = self
        let from = try RootedTree(source)
        let to = try RootedTree(target)
        let location = RootedTree.Location(components: [], existing: 0)
        try copier.copy(from, location, to: to, location, overwritesMetadata: true)
    }

    /// Copies one entry.
    ///
    /// Its parent must exist in the target.
    ///
    /// `overwritesMetadata` says whether an existing directory takes the source's owner, mode and time.
    mutating func copy(
        _ from: RootedTree, _ source: RootedTree.Location, to: RootedTree, _ target: RootedTree.Location,
        overwritesMetadata: Bool
    ) throws {
        try copyEntry(
            DirectoryEntry(source, in: from), DirectoryEntry(target, in: to), relative: "", overwritesMetadata: overwritesMetadata,
            isFree: false, depth: 0)
        try finishWaiting()
        lastDirectory = nil
    }

    /// The target `isFree` in a directory that this copy has made.
    private mutating func copyEntry(
        _ source: DirectoryEntry, _ target: DirectoryEntry, relative: String, overwritesMetadata: Bool, isFree: Bool, depth: Int
    ) throws {
        guard let status = source.status else { throw OperationError.notFound(path: source.shown) }
        // Deletion marks of a layer are no content.
        if status.fileType == S_IFCHR, status.st_rdev == 0 { return }
        let entry = Entry(source: source, target: target, status: status)
        guard !status.isDirectory else {
            return try copyDirectory(entry, relative, overwritesMetadata, isFree: isFree, depth)
        }
        if !relative.isEmpty, !isWanted(relative) { return }
        if !isFree { try clear(target, isDirectory: false) }
        if status.isRegularFile {
            copies.append(.init(source: source.path, target: target.path, size: Int64(status.st_size)))
        }
        if try linked(status, target) { return }
        switch status.fileType {
        case S_IFREG: waiting.append(entry)
        case S_IFLNK: try copyLink(source, target)
        case S_IFSOCK: return
        default:
            guard mknodat(target.directory.number, target.name, status.st_mode, status.st_rdev) == 0 else {
                throw SystemError("mknod", target.shown, code: errno)
            }
        }
        if status.fileType != S_IFREG { try copyMetadata(entry) }
        if status.st_nlink > 1 {
            links[Inode(device: status.st_dev, number: status.st_ino)] = (try path(of: target.directory), target.name)
        }
        if waiting.count >= Self.waitingFilesMax { try finishWaiting() }
    }

    /// Where a directory is, with a slash at the end; all files of a context have several names, so it is remembered.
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
        guard depth < Self.depthMax else {
            throw OperationError.unsupported("\(source.shown): more than \(Self.depthMax) levels deep")
        }
        if !relative.isEmpty, options.filter?.entersDirectory(relative) == false { return }
        let flags = O_RDONLY | O_DIRECTORY | O_NOFOLLOW
        let inside = try source.directory.open(entry: source.name, flags, shown: source.shown)
        let isNew = try isFree || clear(target, isDirectory: true)
        if isNew, mkdirat(target.directory.number, target.name, 0o700) != 0 {
            throw SystemError("mkdir", target.shown, code: errno)
        }
        let result = try target.directory.open(entry: target.name, flags, shown: target.shown)
        for name in try DirectoryListing.names(in: inside, shown: source.shown) {
            let text = String(decoding: name, as: UTF8.self)
            try copyEntry(
                DirectoryEntry(name, in: inside, of: source), DirectoryEntry(name, in: result, of: target),
                relative: relative.isEmpty ? text : "\(relative)/\(text)", overwritesMetadata: true, isFree: isNew,
                depth: depth + 1)
        }
        listed.append(
            Listed(
                entry: entry, isRemovedIfEmpty: isNew && !relative.isEmpty && !isWanted(relative),
                takesMetadata: isNew || overwritesMetadata))
        if listed.count >= Self.waitingDirectoriesMax { try finishWaiting() }
    }

    private func finish(_ directory: Listed) throws {
        let target = directory.entry.target
        if directory.isRemovedIfEmpty, unlinkat(target.directory.number, target.name, Int32(AT_REMOVEDIR)) == 0 { return }
        guard !directory.takesMetadata else { return try copyMetadata(directory.entry) }
        // A directory that was there keeps what it has but takes the time of what was copied into it.
        try RootedTree.setMetadata(
            target.directory, target.name, owner: nil, mode: nil, time: options.time ?? directory.entry.status.st_mtim,
            shown: target.shown)
    }

    /// Whether patterns let the entry itself through.
    private func isWanted(_ path: String) -> Bool { options.filter?.selects(path) ?? true }

    /// Makes room for an entry; false when a directory is there that the entry is merged with.
    @discardableResult
    private func clear(_ target: DirectoryEntry, isDirectory: Bool) throws -> Bool {
        guard let existing = target.status else { return true }
        let isExistingDirectory = existing.isDirectory
        if isDirectory, isExistingDirectory { return false }
        if isDirectory != isExistingDirectory, !options.replacesExisting {
            // A link or file is simply replaced by a file; types that differ in being a directory are not.
            guard !isDirectory else { throw OperationError.invalid("cannot copy to non-directory: \(target.shown)") }
            throw OperationError.invalid("cannot replace to directory \(target.shown) with file")
        }
        try FileTree.remove(target.name, in: target.directory, shown: target.shown)
        return true
    }

    /// Links to the copy of another name of the same file, if that was copied.
    private mutating func linked(_ status: stat, _ target: DirectoryEntry) throws -> Bool {
        guard status.st_nlink > 1, let first = links[Inode(device: status.st_dev, number: status.st_ino)] else {
            return false
        }
        try finishWaiting()
        guard linkat(AT_FDCWD, first.directory + first.name, target.directory.number, target.name, 0) == 0 else {
            throw SystemError("link", target.shown, code: errno)
        }
        return true
    }

    private func copyLink(_ source: DirectoryEntry, _ target: DirectoryEntry) throws(SystemError) {
        let destination = try source.directory.readLink(source.name, shown: source.shown)
        guard symlinkat(destination.cString, target.directory.number, target.name) == 0 else {
            throw SystemError("symlink", target.shown, code: errno)
        }
    }

    /// Copies the files that wait, on several threads if they are enough, and finishes their directories.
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
            DispatchQueue.concurrentPerform(iterations: runs.count, execute: copy)
        }
        if let first = failures.withLock({ $0.min { $0.key < $1.key } }) { throw first.value }
        for directory in directories { try finish(directory) }
    }

    /// Divides files into runs; a run ends with its directory unless it is still short.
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

    private func copyFile(_ file: Entry) throws(SystemError) {
        try quota?.charge(Int64(file.status.st_blocks) * 512, for: file.target.shown)
        let (source, target) = try FileCopy.make(of: file.source, file.status, at: file.target)
        writes?.add(Int64(file.status.st_blocks) * 512)
        guard ExtendedAttributes.exist(on: source) != true else { return try copyMetadata(file) }
        // As `RootedTree.setMetadata`, without looking the name up three more times.
        let owner = options.owner ?? (file.status.st_uid, file.status.st_gid)
        let mode = options.mode.apply(to: file.status.st_mode, isDirectory: false)
        let time = options.time ?? file.status.st_mtim
        func check(_ result: Int32, _ call: String) throws(SystemError) {
            guard result == 0 else { throw SystemError(call, file.target.shown, code: errno) }
        }
        try check(fchown(target.number, owner.uid, owner.gid), "chown")
        try check(fchmod(target.number, mode_t(mode & 0o7777)), "chmod")
        try check(futimens(target.number, [time, time]), "utimensat")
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
