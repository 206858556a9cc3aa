internal import Files
internal import Glibc
internal import Interfaces
internal import OCI
internal import Protos
internal import Tasks

/// The directory that a receiver updates, entry by entry in the order of the sender's list.
///
/// Used by a single task. Content may arrive long after its entry. Hard links and directory metadata are applied last.
final class ReceivedTree {
    /// Limits the entries of a tree, since each uses memory until the end.
    static let entriesMax = 10_000_000
    /// Limits the files whose content is interleaved.
    ///
    /// Senders read four at a time.
    static let filesAtOnceMax = 64

    private struct Frame {
        let path: String
        /// Existing names that have not been listed yet.
        ///
        /// They are removed when the list leaves the directory.
        var unlisted: Set<[UInt8]>
        /// Whether this sync created the directory, so that it holds only listed entries.
        var isNew = false
    }

    private struct Awaited {
        let entry: Fsutil_Types_Stat
        let listed: ListedFile
        /// Whether no temporary name is needed, because the name is unused and the tree is private during the sync.
        let isWrittenInPlace: Bool
    }

    private struct Arriving {
        let directory: DirectoryHandle
        let name: String
        let file: OpenFile
    }

    private(set) var outcome = DirectoryReceiver.Outcome()
    private let root: DirectoryHandle
    private let options: DirectoryReceiver
    private var frames: [Frame] = []
    private var parent: DirectoryHandle
    private var lastPath = ""
    private var isListed = false
    private var awaited: [UInt32: Awaited] = [:]
    private var window = RequestWindow()
    /// The awaited files that are not requested yet, because an earlier checkout may have them.
    private var postponed: [(id: UInt32, file: Awaited)] = []
    private var arriving: [UInt32: Arriving] = [:]
    private var links: [Fsutil_Types_Stat] = []
    private var directories: [Fsutil_Types_Stat] = []
    /// The listed regular files.
    ///
    /// Tracked only if the directory also holds unlisted ones.
    private var linkTargets: Set<[UInt8]> = []
    private var seenInodes: Set<InodeID> = []
    /// Nil if metadata is trusted.
    private var check: ContentSampler?
    private var verifier: SampleVerifier?
    /// The directory of the most recently started file.
    private var receiving: DirectoryHandle

    init(root: DirectoryHandle, options: DirectoryReceiver) {
        self.root = root
        self.options = options
        if options.comparison == .checkedMetadata || options.comparison == .untrustedMetadata {
            check = ContentSampler(isKeyless: options.comparison == .untrustedMetadata)
        }
        receiving = root
        parent = root
    }

    /// Whether the list is complete and all requested content has arrived.
    var isComplete: Bool { isListed && awaited.isEmpty && verifier?.isComplete != false }

    /// Returns the id of the next file to request: a changed file, or an unchanged one to verify.
    func nextRequest() throws -> UInt32? { try window.next() ?? verifier?.next() }

    /// Allocates the id of the next entry, by which its content is requested.
    func nextID() throws -> UInt32 {
        guard !isListed else { throw FileSyncError.protocolViolation("an entry follows the end of the list") }
        guard outcome.listed < Self.entriesMax else {
            throw FileSyncError.protocolViolation("more than \(Self.entriesMax) entries")
        }
        defer { outcome.listed += 1 }
        return UInt32(outcome.listed)
    }

    /// Creates the next entry, or queues a request for its content.
    func add(_ entry: Fsutil_Types_Stat, _ id: UInt32, digest: Digest?) throws {
        var entry = entry
        if options.isPrivate, !entry.xattrs.isEmpty {
            entry.xattrs = entry.xattrs.filter { DirectoryHandle.isContextAttribute($0.key) }
        }
        if frames.isEmpty { frames.append(Frame(path: "", unlisted: try unlisted(in: root))) }
        let (directory, name) = try enterParent(of: entry)
        lastPath = entry.path
        frames[frames.count - 1].unlisted.remove(Array(name.utf8))
        let mode = GoFileMode.toStat(entry.mode)
        switch mode & S_IFMT {
        case S_IFDIR: try addDirectory(entry, name, in: directory)
        case S_IFREG where !entry.linkname.isEmpty: links.append(entry)
        case S_IFREG: try addFile(entry, id, digest, name, in: directory)
        case S_IFLNK, S_IFCHR, S_IFBLK, S_IFIFO: try addSpecial(entry, name, in: directory)
        default:
            throw FileSyncError.protocolViolation("\(entry.path) has mode \(entry.mode), which has no known file type")
        }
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
        options.isMerging ? [] : Set(try directory.names())
    }

    private func leave(_ frame: Frame) throws {
        frames.removeLast()
        guard !frame.unlisted.isEmpty else { return }
        let directory = try root.openDirectory(frame.path)
        for name in frame.unlisted {
            try directory.removeTree(name)
            outcome.entries += 1
        }
    }

    // MARK: Kinds of entries

    private func addDirectory(_ entry: Fsutil_Types_Stat, _ name: String, in directory: DirectoryHandle) throws {
        let found = try directory.stat(name)
        let isNew = found?.isDirectory != true
        if isNew {
            if found != nil { try directory.removeTree(Array(name.utf8)) }
            try directory.makeDirectory(name)
            outcome.entries += 1
        } else if let found {
            let attributes = directory.contextAttributes(name)
            if !hasMetadata(of: entry, found) || attributes != Self.contextAttributes(of: entry) {
                outcome.entries += 1
            }
            // The listed ones are set at the end, so that new files do not inherit a default ACL.
            for key in attributes.keys where options.isPrivate { try directory.removeExtendedAttribute(key, of: name) }
            // Keep it writable until its final mode is set at the end.
            if geteuid() != 0, found.st_mode & 0o700 != 0o700 { try directory.setMode(name, found.st_mode | 0o700) }
        }
        let opened = try directory.openDirectory(name)
        frames.append(Frame(path: entry.path, unlisted: isNew ? [] : try unlisted(in: opened), isNew: isNew))
        parent = opened
        directories.append(entry)
    }

    private func addFile(
        _ entry: Fsutil_Types_Stat, _ id: UInt32, _ digest: Digest?, _ name: String, in directory: DirectoryHandle
    ) throws {
        guard entry.size >= 0 else { throw FileSyncError.protocolViolation("\(entry.path) has \(entry.size) bytes") }
        if options.isMerging { linkTargets.insert(Array(entry.path.utf8)) }
        let found = frames.last?.isNew == true && !options.isMerging ? nil : try directory.stat(name)
        let listed = ListedFile(path: entry.path, size: entry.size, modified: entry.modTime, digest: digest)
        // Two hard links that the sender lists as separate files must become separate files.
        if let found, isFirstName(of: found), isUnchanged(entry, found, name, in: directory),
            options.keeps?(listed) != false
        {
            check?.recordUnchanged(.init(id: id, path: entry.path, size: entry.size, modified: entry.modTime))
            return
        }
        check?.recordChanged()
        if let found, found.isDirectory { try directory.removeTree(Array(name.utf8)) }
        let file = Awaited(entry: entry, listed: listed, isWrittenInPlace: found == nil && options.isPrivate)
        awaited[id] = file
        if options.findCheckout == nil { window.enqueue(id) } else { postponed.append((id, file)) }
        outcome.entries += 1
    }

    private func isFirstName(of file: Glibc.stat) -> Bool {
        file.st_nlink < 2 || seenInodes.insert(InodeID(file)).inserted
    }

    private func addSpecial(_ entry: Fsutil_Types_Stat, _ name: String, in directory: DirectoryHandle) throws {
        let mode = GoFileMode.toStat(entry.mode)
        let isLink = mode & S_IFMT == S_IFLNK
        let found = try directory.stat(name)
        if let found, isUnchanged(entry, found, name, in: directory) {
            guard isLink else { return }
            if try directory.readLink(name) == Array(entry.linkname.utf8) { return }
        }
        let temporaryName = Self.temporaryName()
        if isLink {
            guard (1...SyncPath.bytesMax).contains(entry.linkname.utf8.count), !entry.linkname.utf8.contains(0) else {
                throw FileSyncError.protocolViolation(
                    "\(entry.path) links to a path of \(entry.linkname.utf8.count) bytes")
            }
            try directory.makeSymlink(temporaryName, to: entry.linkname)
        } else {
            try directory.makeNode(temporaryName, mode: mode, device: try Self.device(of: entry))
        }
        do {
            try directory.setMetadata(temporaryName, of: entry, owner: owner(of: entry))
            if let found, found.isDirectory { try directory.removeTree(Array(name.utf8)) }
            try directory.rename(temporaryName, to: name)
        } catch {
            try? directory.unlink(temporaryName)
            throw error
        }
        outcome.entries += 1
    }

    private static func device(of entry: Fsutil_Types_Stat) throws(FileSyncError) -> dev_t {
        guard let major = UInt32(exactly: entry.devmajor), let minor = UInt32(exactly: entry.devminor) else {
            throw .protocolViolation("\(entry.path) is device \(entry.devmajor):\(entry.devminor)")
        }
        return DeviceNumber(major: major, minor: minor).encoded
    }

    // MARK: Content

    /// Writes a chunk of a file's content; an empty chunk ends the file.
    func receive(_ bytes: UnsafeRawBufferPointer, for id: UInt32) throws {
        if try verifier?.receive(bytes, for: id) == true {
            outcome.isDifferentDirectory = verifier?.hasFailed == true
            return
        }
        guard let file = awaited[id], window.isRequested(id) else {
            throw FileSyncError.protocolViolation("content of file \(id) was not requested")
        }
        let target = try arriving[id] ?? open(file, id)
        guard bytes.isEmpty else {
            outcome.bytes += Int64(bytes.count)
            return try target.file.write(bytes)
        }
        // Set the time last, so that a file left half written by a killed process never looks unchanged.
        try target.directory.setMetadata(target.name, of: file.entry, owner: owner(of: file.entry), open: target.file)
        if !file.isWrittenInPlace { try target.directory.rename(target.name, to: SyncPath.split(file.entry.path).name) }
        window.recordEnd(of: id)
        arriving[id] = nil
        awaited[id] = nil
    }

    private func open(_ file: Awaited, _ id: UInt32) throws -> Arriving {
        guard arriving.count < Self.filesAtOnceMax else {
            throw FileSyncError.protocolViolation("content of more than \(Self.filesAtOnceMax) files at once")
        }
        let (path, lastName) = SyncPath.split(file.entry.path)
        if !receiving.isAt(path) { receiving = try root.openDirectory(path) }
        let name = file.isWrittenInPlace ? lastName : Self.temporaryName()
        let target = Arriving(directory: receiving, name: name, file: try receiving.createFile(name))
        arriving[id] = target
        return target
    }

    // MARK: Completion

    func endList() async throws {
        guard !isListed else { throw FileSyncError.protocolViolation("the list ends twice") }
        if frames.isEmpty { frames.append(Frame(path: "", unlisted: try unlisted(in: root))) }
        while let frame = frames.last { try leave(frame) }
        isListed = true
        let copied = try await copyFromCheckout()
        for (id, _) in postponed {
            if copied.contains(id) { awaited[id] = nil } else { window.enqueue(id) }
        }
        postponed = []
        verifier = SampleVerifier(check.take()?.chosen ?? [], in: root)
    }

    /// Copies the postponed files that an earlier checkout has, and returns their ids.
    private func copyFromCheckout() async throws -> Set<UInt32> {
        let files = postponed.map(\.file.listed)
        guard !files.isEmpty, let checkout = await options.findCheckout?(files) else { return [] }
        let copies = postponed.compactMap { wanted -> CheckoutCopy? in
            guard let digest = wanted.file.listed.digest else { return nil }
            return CheckoutCopy(
                id: wanted.id, entry: wanted.file.entry, digest: digest, owner: owner(of: wanted.file.entry),
                temporaryName: wanted.file.isWrittenInPlace ? nil : Self.temporaryName())
        }
        return try await BlockingThread.run { [root] in CheckoutCopy.make(copies, from: checkout, in: root) }
    }

    /// Creates hard links and sets the metadata of directories, deepest first.
    func finish() throws {
        for link in links { try makeLink(link) }
        for entry in directories.reversed() {
            let (parentPath, name) = SyncPath.split(entry.path)
            try root.openDirectory(parentPath).setMetadata(name, of: entry, owner: owner(of: entry))
        }
    }

    /// Writes the metadata file that describes the sender's whole list.
    func write(_ list: MetadataOnlyFilter) throws {
        let temporaryName = Self.temporaryName()
        let file = try root.createFile(temporaryName)
        do {
            try list.metadata.withUnsafeBytes { try file.write($0) }
            var entry = Fsutil_Types_Stat()
            entry.mode = 0o644
            // Equal lists must produce identical files.
            entry.modTime = list.newest
            try root.setMetadata(temporaryName, of: entry, owner: owner(of: entry))
            try root.rename(temporaryName, to: MetadataOnlyFilter.fileName)
        } catch {
            try? root.unlink(temporaryName)
            throw error
        }
        outcome.entries += 1
    }

    private func makeLink(_ entry: Fsutil_Types_Stat) throws {
        try SyncPath.validate(entry.linkname)
        let (targetParent, targetName) = SyncPath.split(entry.linkname)
        let isListedBefore =
            SyncPath.precedes(entry.linkname, entry.path)
            && (!options.isMerging || linkTargets.contains(Array(entry.linkname.utf8)))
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
        outcome.entries += 1
    }

    /// Removes files whose content is incomplete.
    func removeUnfinished() {
        for target in arriving.values { try? target.directory.unlink(target.name) }
        arriving = [:]
    }

    // MARK: Metadata

    private func owner(of entry: Fsutil_Types_Stat) -> (uid: uid_t, gid: gid_t) {
        switch options.ownership {
        case .asSent: (entry.uid, entry.gid)
        case .fixed(let uid, let gid): (uid, gid)
        }
    }

    private func isUnchanged(
        _ entry: Fsutil_Types_Stat, _ found: Glibc.stat, _ name: String, in directory: DirectoryHandle
    ) -> Bool {
        hasMetadata(of: entry, found) && directory.contextAttributes(name) == Self.contextAttributes(of: entry)
    }

    private static func contextAttributes(of entry: Fsutil_Types_Stat) -> [String: [UInt8]] {
        entry.xattrs.filter { DirectoryHandle.isContextAttribute($0.key) }.mapValues { Array($0) }
    }

    private func hasMetadata(of entry: Fsutil_Types_Stat, _ found: Glibc.stat) -> Bool {
        let mode = GoFileMode.toStat(entry.mode)
        let type = mode & S_IFMT
        let (uid, gid) = owner(of: entry)
        guard options.comparison != .none, !options.isMerging, type == found.fileType, uid == found.st_uid,
            gid == found.st_gid, entry.modTime == found.st_mtim.nanoseconds
        else { return false }
        // Linux gives every symbolic link mode 0777, but other systems send other modes.
        if type != S_IFLNK, mode & 0o7777 != found.st_mode & 0o7777 { return false }
        if type == S_IFREG, entry.size != Int64(found.st_size) { return false }
        guard type == S_IFCHR || type == S_IFBLK else { return true }
        let device = DeviceNumber(found.st_rdev)
        return Int64(device.major) == entry.devmajor && Int64(device.minor) == entry.devminor
    }

    /// Returns a name that a sender cannot guess, and so cannot collide with.
    private static func temporaryName() -> String {
        ".peerbuild-\(String(UInt64.random(in: .min ... .max), radix: 36))"
    }
}
