internal import Files
internal import Glibc
internal import OCI
internal import Protos

/// The directory that a receiver updates, entry by entry in the order of the sender's list.
///
/// Used by a single task. Content may arrive long after its entry. Hard links and directory metadata are applied last.
final class ReceivedTree: ReceiverTarget {
    private struct Frame {
        let path: String
        /// Existing names that have not been listed yet.
        ///
        /// They are removed when the list leaves the directory.
        var unlisted: Set<[UInt8]>
    }

    private struct Arriving {
        let directory: DirectoryHandle
        let name: String
        let file: OpenFile
    }

    private let root: DirectoryHandle
    private let isMerging: Bool
    private let ownership: DirectoryReceiver.Ownership
    private var frames: [Frame] = []
    private var parent: DirectoryHandle
    private var lastPath = ""
    private var awaited: [UInt32: Fsutil_Types_Stat] = [:]
    private var arriving: [UInt32: Arriving] = [:]
    private var links: [Fsutil_Types_Stat] = []
    private var directories: [Fsutil_Types_Stat] = []
    /// The listed regular files.
    ///
    /// Tracked only if the directory also holds unlisted ones.
    private var linkTargets: Set<[UInt8]> = []
    /// The directory of the most recently started file.
    private var receiving: DirectoryHandle

    init(root: DirectoryHandle, isMerging: Bool, ownership: DirectoryReceiver.Ownership) {
        self.root = root
        self.isMerging = isMerging
        self.ownership = ownership
        receiving = root
        parent = root
    }

    func add(_ entry: Fsutil_Types_Stat, _ id: UInt32, digest: Digest?) throws -> Bool {
        if frames.isEmpty { frames.append(Frame(path: "", unlisted: try unlisted(in: root))) }
        let (directory, name) = try enterParent(of: entry)
        lastPath = entry.path
        frames[frames.count - 1].unlisted.remove(Array(name.utf8))
        let mode = GoFileMode.toStat(entry.mode)
        switch mode & S_IFMT {
        case S_IFDIR: try addDirectory(entry, name, in: directory)
        case S_IFREG where !entry.linkname.isEmpty: links.append(entry)
        case S_IFREG: try addFile(entry, id, name, in: directory)
        case S_IFLNK, S_IFCHR, S_IFBLK, S_IFIFO: try addSpecial(entry, name, in: directory)
        default:
            throw FileSyncError.protocolViolation("\(entry.path) has mode \(entry.mode), which has no known file type")
        }
        return awaited[id] != nil
    }

    /// Validates the entry's path and order, closes finished directories, and opens its parent.
    private func enterParent(of entry: Fsutil_Types_Stat) throws -> (DirectoryHandle, String) {
        try SyncPath.validate(entry.path)
        guard lastPath.isEmpty || SyncPath.precedes(lastPath, entry.path) else {
            throw FileSyncError.protocolViolation("\(entry.path) is listed after \(lastPath)")
        }
        let (parentPath, name) = SyncPath.split(entry.path)
        while let frame = frames.last, !frame.path.utf8.elementsEqual(parentPath.utf8), !frame.path.isEmpty {
            try leave(frame)
        }
        guard frames.last?.path.utf8.elementsEqual(parentPath.utf8) == true else {
            throw FileSyncError.protocolViolation("\(entry.path) is listed without its directory")
        }
        if !parent.isAt(parentPath) { parent = try root.openDirectory(parentPath) }
        return (parent, name)
    }

    private func unlisted(in directory: DirectoryHandle) throws -> Set<[UInt8]> {
        isMerging ? [] : Set(try directory.names())
    }

    private func leave(_ frame: Frame) throws {
        frames.removeLast()
        guard !frame.unlisted.isEmpty else { return }
        let directory = try root.openDirectory(frame.path)
        for name in frame.unlisted { try directory.removeTree(name) }
    }

    // MARK: Kinds of entries

    private func addDirectory(_ entry: Fsutil_Types_Stat, _ name: String, in directory: DirectoryHandle) throws {
        let found = try directory.stat(name)
        let isNew = found?.isDirectory != true
        if isNew {
            if found != nil { try directory.removeTree(Array(name.utf8)) }
            try directory.makeDirectory(name)
        } else if let found {
            // Keep it writable until its final mode is set at the end.
            if geteuid() != 0, found.st_mode & 0o700 != 0o700 { try directory.setMode(name, found.st_mode | 0o700) }
        }
        let opened = try directory.openDirectory(name)
        frames.append(Frame(path: entry.path, unlisted: isNew ? [] : try unlisted(in: opened)))
        parent = opened
        directories.append(entry)
    }

    private func addFile(
        _ entry: Fsutil_Types_Stat, _ id: UInt32, _ name: String, in directory: DirectoryHandle
    ) throws {
        guard entry.size >= 0 else { throw FileSyncError.protocolViolation("\(entry.path) has \(entry.size) bytes") }
        if isMerging { linkTargets.insert(Array(entry.path.utf8)) }
        if try directory.stat(name)?.isDirectory == true { try directory.removeTree(Array(name.utf8)) }
        awaited[id] = entry
    }

    private func addSpecial(_ entry: Fsutil_Types_Stat, _ name: String, in directory: DirectoryHandle) throws {
        let mode = GoFileMode.toStat(entry.mode)
        let isLink = mode & S_IFMT == S_IFLNK
        let found = try directory.stat(name)
        let temporaryName = Self.temporaryName()
        if isLink {
            guard (1...SyncPath.bytesMax).contains(entry.linkname.utf8.count), !entry.linkname.utf8.contains(0) else {
                throw FileSyncError.protocolViolation(
                    "\(entry.path) links to a path of \(entry.linkname.utf8.count) bytes")
            }
            try directory.makeSymlink(temporaryName, to: entry.linkname)
        } else {
            try directory.makeNode(temporaryName, mode: mode, device: try entry.device().encoded)
        }
        do {
            try directory.setMetadata(temporaryName, of: entry, owner: owner(of: entry))
            if let found, found.isDirectory { try directory.removeTree(Array(name.utf8)) }
            try directory.rename(temporaryName, to: name)
        } catch {
            try? directory.unlink(temporaryName)
            throw error
        }
    }

    // MARK: Content

    func receive(_ bytes: UnsafeRawBufferPointer, for id: UInt32) throws {
        guard let entry = awaited[id] else { preconditionFailure("file \(id) was not requested") }
        let target = try arriving[id] ?? open(entry, id)
        guard bytes.isEmpty else { return try target.file.write(bytes) }
        try target.directory.setMetadata(target.name, of: entry, owner: owner(of: entry), open: target.file)
        try target.directory.rename(target.name, to: SyncPath.split(entry.path).name)
        arriving[id] = nil
        awaited[id] = nil
    }

    /// Creates a file under a temporary name, so that other hard links to the old file keep their content.
    private func open(_ entry: Fsutil_Types_Stat, _ id: UInt32) throws -> Arriving {
        let (path, name) = (SyncPath.split(entry.path).parent, Self.temporaryName())
        if !receiving.isAt(path) { receiving = try root.openDirectory(path) }
        let target = Arriving(directory: receiving, name: name, file: try receiving.createFile(name))
        arriving[id] = target
        return target
    }

    // MARK: Completion

    func endList() throws {
        if frames.isEmpty { frames.append(Frame(path: "", unlisted: try unlisted(in: root))) }
        while let frame = frames.last { try leave(frame) }
    }

    /// Creates hard links and sets the metadata of directories, deepest first.
    func finish() throws -> [UInt32] {
        for link in links { try makeLink(link) }
        for entry in directories.reversed() {
            let (parentPath, name) = SyncPath.split(entry.path)
            try root.openDirectory(parentPath).setMetadata(name, of: entry, owner: owner(of: entry))
        }
        return []
    }

    private func makeLink(_ entry: Fsutil_Types_Stat) throws {
        try SyncPath.validate(entry.linkname)
        let (targetParent, targetName) = SyncPath.split(entry.linkname)
        let isListedBefore =
            SyncPath.precedes(entry.linkname, entry.path)
            && (!isMerging || linkTargets.contains(Array(entry.linkname.utf8)))
        guard isListedBefore, let targetDirectory = try? root.openDirectory(targetParent),
            let target = try targetDirectory.stat(targetName), target.st_mode & S_IFMT == S_IFREG
        else {
            throw FileSyncError.protocolViolation(
                "\(entry.path) links to \(entry.linkname), which is not a file listed before it")
        }
        let (parentPath, name) = SyncPath.split(entry.path)
        let directory = try root.openDirectory(parentPath)
        let found = try directory.stat(name)
        if let found, found.st_ino == target.st_ino, found.st_dev == target.st_dev { return }
        if let found, found.isDirectory { try directory.removeTree(Array(name.utf8)) }
        let temporaryName = Self.temporaryName()
        try directory.makeLink(temporaryName, to: targetName, in: targetDirectory)
        try directory.rename(temporaryName, to: name)
    }

    func removeUnfinished() {
        for target in arriving.values { try? target.directory.unlink(target.name) }
        arriving = [:]
    }

    // MARK: Metadata

    private func owner(of entry: Fsutil_Types_Stat) -> (uid: uid_t, gid: gid_t) {
        switch ownership {
        case .asSent: (entry.uid, entry.gid)
        case .fixed(let uid, let gid): (uid, gid)
        }
    }

    /// Returns a name that a sender cannot guess, and so cannot collide with.
    private static func temporaryName() -> String {
        ".peerbuild-\(String(UInt64.random(in: .min ... .max), radix: 36))"
    }
}
