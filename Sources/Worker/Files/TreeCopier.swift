internal import Dispatch
internal import Files
internal import Glibc
internal import PathPatterns
internal import Synchronization

/// Copies files and trees with everything that belongs to them: owner, mode, times, extended attributes, hard links,
/// devices, holes.
///
/// Blocks its thread.
struct TreeCopier {
    private typealias Place = FileCopy.Place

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

    private static let depthMax = 4096
    /// Files of one directory that are copied side by side, at least and at most.
    private static let parallelFilesMin = 4
    private static let parallelFilesMax = 256

    private let options: Options
    /// Where the first name of each file with several went.
    private var links: [Inode: (directory: [CChar], name: [CChar])] = [:]
    /// The target directory of the last such file, and its path.
    private var lastDirectory: (directory: FileDescriptor, path: [CChar])?
    /// Regular files of the present directory that have room in the target and are not copied yet.
    private var waiting: [(source: Place, target: Place, status: stat)] = []

    init(_ options: Options) { self.options = options }

    /// Copies what is in one directory into another, with the directory's own metadata.
    ///
    /// Both are paths of ours.
    func copyContents(of source: String, into target: String) throws {
        var copier = self
        let from = try RootedTree(source)
        let to = try RootedTree(target)
        let place = RootedTree.Location(components: [], existing: 0)
        try copier.copy(from, place, to: to, place, overwritesMetadata: true)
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
        let (sourceParent, sourceName) = try from.openParent(of: source)
        let (targetParent, targetName) = try to.openParent(of: target)
        try copyEntry(
            Place(directory: sourceParent, name: sourceName, shown: source.text),
            Place(directory: targetParent, name: targetName, shown: target.text), relative: "",
            overwritesMetadata: overwritesMetadata, depth: 0)
        try copyWaitingFiles()
        lastDirectory = nil
    }

    private mutating func copyEntry(
        _ source: Place, _ target: Place, relative: String, overwritesMetadata: Bool, depth: Int
    ) throws {
        guard let status = source.status else { throw OperationError.notFound(path: source.shown) }
        // Deletion marks of a layer are no content.
        if status.st_mode & S_IFMT == S_IFCHR, status.st_rdev == 0 { return }
        guard status.st_mode & S_IFMT != S_IFDIR else {
            try copyWaitingFiles()
            try copyDirectory(source, target, status, relative, overwritesMetadata, depth)
            return
        }
        if !relative.isEmpty, !isWanted(relative) { return }
        try clear(target, isDirectory: false)
        if try linked(status, target) { return }
        switch status.st_mode & S_IFMT {
        case S_IFREG: waiting.append((source, target, status))
        case S_IFLNK: try copyLink(source, target)
        case S_IFSOCK: return
        default:
            guard mknodat(target.directory.number, target.name, status.st_mode, status.st_rdev) == 0 else {
                throw SystemError("mknod", target.shown, code: errno)
            }
        }
        if status.st_mode & S_IFMT != S_IFREG { try copyMetadata(source, target, status) }
        if status.st_nlink > 1 {
            links[Inode(device: status.st_dev, number: status.st_ino)] = (try path(of: target.directory), target.name)
        }
        if waiting.count >= Self.parallelFilesMax { try copyWaitingFiles() }
    }

    /// Where a directory is, with a slash at the end; all files of a context have several names, so it is remembered.
    private mutating func path(of directory: FileDescriptor) throws(SystemError) -> [CChar] {
        if let lastDirectory, lastDirectory.directory === directory { return lastDirectory.path }
        let path = try directory.currentPath(of: [])
        lastDirectory = (directory, path)
        return path
    }

    private mutating func copyDirectory(
        _ source: Place, _ target: Place, _ status: stat, _ relative: String, _ overwritesMetadata: Bool, _ depth: Int
    ) throws {
        guard depth < Self.depthMax else {
            throw OperationError.unsupported("\(source.shown): more than \(Self.depthMax) levels deep")
        }
        if !relative.isEmpty, options.filter?.entersDirectory(relative) == false { return }
        let number = openat(source.directory.number, source.name, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC)
        guard number >= 0 else { throw SystemError("open", source.shown, code: errno) }
        let inside = FileDescriptor(number)
        let isNew = try clear(target, isDirectory: true)
        if isNew, mkdirat(target.directory.number, target.name, 0o700) != 0 {
            throw SystemError("mkdir", target.shown, code: errno)
        }
        let made = openat(target.directory.number, target.name, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC)
        guard made >= 0 else { throw SystemError("open", target.shown, code: errno) }
        let result = FileDescriptor(made)
        for name in try DirectoryListing.names(in: inside, shown: source.shown) {
            let text = String(decoding: name, as: UTF8.self)
            let raw = name.map { CChar(bitPattern: $0) } + [0]
            try copyEntry(
                Place(directory: inside, name: raw, shown: "\(source.shown)/\(text)"),
                Place(directory: result, name: raw, shown: "\(target.shown)/\(text)"),
                relative: relative.isEmpty ? text : "\(relative)/\(text)", overwritesMetadata: true, depth: depth + 1)
        }
        try copyWaitingFiles()
        if isNew, !relative.isEmpty, !isWanted(relative),
            unlinkat(target.directory.number, target.name, Int32(AT_REMOVEDIR)) == 0
        {
            // It led to nothing that was wanted.
            return
        }
        if isNew || overwritesMetadata {
            try copyMetadata(source, target, status)
        } else {
            // A directory that was there keeps what it has but takes the time of what was copied into it.
            try RootedTree.setMetadata(
                target.directory, target.name, owner: nil, mode: nil, time: options.time ?? status.st_mtim,
                shown: target.shown)
        }
    }

    /// Whether patterns let the entry itself through.
    private func isWanted(_ path: String) -> Bool { options.filter?.selects(path) ?? true }

    /// Makes room for an entry; false when a directory is there that the entry is merged with.
    @discardableResult
    private func clear(_ target: Place, isDirectory: Bool) throws -> Bool {
        guard let existing = target.status else { return true }
        let isThere = existing.st_mode & S_IFMT == S_IFDIR
        if isDirectory, isThere { return false }
        if isDirectory != isThere, !options.replacesExisting {
            // A link or file is simply replaced by a file; types that differ in being a directory are not.
            guard !isDirectory else { throw OperationError.invalid("cannot copy to non-directory: \(target.shown)") }
            throw OperationError.invalid("cannot replace to directory \(target.shown) with file")
        }
        try FileTree.remove(target.name, in: target.directory, shown: target.shown)
        return true
    }

    /// Links to the copy of another name of the same file, if that was copied.
    private mutating func linked(_ status: stat, _ target: Place) throws -> Bool {
        guard status.st_nlink > 1, let first = links[Inode(device: status.st_dev, number: status.st_ino)] else {
            return false
        }
        try copyWaitingFiles()
        guard linkat(AT_FDCWD, first.directory + first.name, target.directory.number, target.name, 0) == 0 else {
            throw SystemError("link", target.shown, code: errno)
        }
        return true
    }

    private func copyLink(_ source: Place, _ target: Place) throws(SystemError) {
        var buffer = [CChar](repeating: 0, count: Int(PATH_MAX) + 1)
        guard readlinkat(source.directory.number, source.name, &buffer, Int(PATH_MAX)) >= 0 else {
            throw SystemError("readlink", source.shown, code: errno)
        }
        guard symlinkat(buffer, target.directory.number, target.name) == 0 else {
            throw SystemError("symlink", target.shown, code: errno)
        }
    }

    /// Copies the files that wait, on several threads if they are enough.
    private mutating func copyWaitingFiles() throws {
        let files = waiting
        waiting = []
        let failures = Mutex<[Int: SystemError]>([:])
        let copy: @Sendable (Int) -> Void = { [self] index in
            let (source, target, status) = files[index]
            do throws(SystemError) {
                try FileCopy.make(of: source, status, at: target)
                try copyMetadata(source, target, status)
            } catch {
                failures.withLock { $0[index] = error }
            }
        }
        if files.count < Self.parallelFilesMin {
            files.indices.forEach(copy)
        } else {
            DispatchQueue.concurrentPerform(iterations: files.count, execute: copy)
        }
        if let first = failures.withLock({ $0.min { $0.key < $1.key } }) { throw first.value }
    }

    private func copyMetadata(_ source: Place, _ target: Place, _ status: stat) throws(SystemError) {
        let isLink = status.st_mode & S_IFMT == S_IFLNK
        let mode = options.mode.apply(to: status.st_mode, isDirectory: status.st_mode & S_IFMT == S_IFDIR)
        try RootedTree.setMetadata(
            target.directory, target.name, owner: options.owner ?? (status.st_uid, status.st_gid),
            mode: isLink ? nil : mode,
            attributes: CopiedAttributes.of(source.directory.procPath(of: source.name), shown: source.shown),
            time: options.time ?? status.st_mtim, shown: target.shown)
    }
}
