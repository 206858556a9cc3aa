internal import Files
internal import Glibc
internal import Transfer

/// Creates the entries of a manifest in an empty directory, in overlayfs format.
///
/// No other process uses the directory, and parents are opened without following symbolic links, so nothing outside it
/// can be reached. Call `makeDirectories`, then `makeFile` or `place` for each file, then `finish`.
struct LayerMaterializer: ~Copyable {
    let manifest: LayerManifest
    private var finder: EntryFinder

    init(_ manifest: LayerManifest, at path: String) throws(SnapshotError) {
        self.manifest = manifest
        finder = EntryFinder(try FileDescriptor.directory(path))
    }

    mutating func makeDirectories() throws(SnapshotError) {
        for entry in manifest.entries where entry.isDirectory && !entry.path.isEmpty {
            // The directory exists when a pull is resumed; opening it as a parent rejects any other file type.
            try finder.entry(at: entry.path).perform("mkdirat") {
                mkdirat($0, $1, 0o700) == 0 || errno == EEXIST ? 0 : -1
            }
        }
    }

    /// Creates an empty file for `entry`; `finish` sets its metadata.
    mutating func makeFile(_ entry: LayerEntry) throws(SnapshotError) -> FileDescriptor {
        let flags = O_RDWR | O_CREAT | O_EXCL | O_NOFOLLOW | O_CLOEXEC
        return FileDescriptor(try finder.entry(at: entry.path).perform("openat") { openat($0, $1, flags, 0o600) })
    }

    /// Opens the file of `entry` for writing, and creates it if necessary.
    mutating func openFile(_ entry: LayerEntry) throws(SnapshotError) -> FileDescriptor {
        let flags = O_WRONLY | O_CREAT | O_NOFOLLOW | O_CLOEXEC | O_NONBLOCK
        // A damaged layer may have a symbolic link in place of the file.
        return FileDescriptor(try create(entry, "openat", replacingOn: ELOOP) { openat($0, $1, flags, 0o600) })
    }

    /// Moves a file from elsewhere on the same file system to the path of `entry`.
    mutating func place(_ file: String, as entry: LayerEntry) throws(SnapshotError) {
        try finder.entry(at: entry.path).perform("renameat") { renameat(AT_FDCWD, file, $0, $1) }
    }

    /// Creates `entry` as a hard link to a file that already has the entry's metadata.
    mutating func link(_ source: DirectoryEntry, as entry: LayerEntry) throws(SnapshotError) {
        try finder.entry(at: entry.path).perform("linkat") { directory, name in
            withCPath(source.name) { linkat(source.directory.number, $0, directory, name, 0) }
        }
    }

    /// Like `link`, but copies a file that is on another file system or has too many links; returns whether it linked.
    mutating func linkOrCopy(_ source: DirectoryEntry, size: Int64, as entry: LayerEntry) throws(SnapshotError) -> Bool
    {
        do { try link(source, as: entry) } catch {
            guard case .system("linkat", _, let code) = error, code == EXDEV || code == EMLINK else { throw error }
            try FileContent.copy(from: source.open(), to: makeFile(entry), size: size, entry.path)
            return false
        }
        return true
    }

    /// Creates all entries other than files and directories, and sets all metadata.
    ///
    /// Directories come last, because creating their children changes their times. `isSettled` tells, by index, whether
    /// an entry's metadata is already correct.
    mutating func finish(isSettled: (Int) -> Bool = { _ in false }) throws(SnapshotError) {
        for (index, entry) in manifest.entries.enumerated() {
            switch entry.kind {
            case .directory, .hardlink: continue
            case .file:
                if isSettled(index) { continue }
            default:
                try makeSpecial(entry)
                if entry.isWhiteout { continue }
            }
            try Self.setMetadata(of: entry, at: finder.entry(at: entry.path))
        }
        for entry in manifest.entries {
            guard let target = entry.linkTarget else { continue }
            let source = try finder.root.entry(beneath: target)
            try create(entry, "linkat") { directory, name in
                withCPath(source.name) { linkat(source.directory.number, $0, directory, name, 0) }
            }
        }
        let root = manifest.entries.first?.path.isEmpty == true ? [] : [SnapshotStore.defaultRoot]
        for entry in (root + manifest.entries.filter(\.isDirectory)).reversed() {
            try Self.setMetadata(of: entry, at: finder.entry(at: entry.path))
        }
    }

    private mutating func makeSpecial(_ entry: LayerEntry) throws(SnapshotError) {
        let (mode, device): (mode_t, UInt)
        switch entry.kind {
        case .directory, .file, .hardlink: return
        case .symlink(let target):
            try create(entry, "mknodat") { directory, name in symlinkat(target.cString, directory, name) }
            return
        case .characterDevice(let major, let minor):
            (mode, device) = (S_IFCHR | 0o600, DeviceNumber(major: major, minor: minor).encoded)
        case .blockDevice(let major, let minor):
            (mode, device) = (S_IFBLK | 0o600, DeviceNumber(major: major, minor: minor).encoded)
        case .fifo: (mode, device) = (S_IFIFO | 0o600, 0)
        case .whiteout: (mode, device) = (S_IFCHR, 0)
        }
        try create(entry, "mknodat") { [mode, device] in mknodat($0, $1, mode, device) }
    }

    /// Calls `body` to create `entry`; if that fails with `code`, replaces what an interrupted pull left there.
    @discardableResult
    private mutating func create(
        _ entry: LayerEntry, _ call: String, replacingOn code: Int32 = EEXIST,
        _ body: (_ directory: Int32, _ name: UnsafePointer<CChar>) -> Int32
    ) throws(SnapshotError) -> Int32 {
        try finder.entry(at: entry.path).perform(call) { directory, name in
            let result = body(directory, name)
            guard result < 0, errno == code, unlinkat(directory, name, 0) == 0 else { return result }
            return body(directory, name)
        }
    }

    /// Sets the metadata of an open file.
    ///
    /// `isNew` means that this process created the file and still owns it.
    static func setMetadata(of entry: LayerEntry, on file: FileDescriptor, isNew: Bool) throws(SnapshotError) {
        if !isNew || entry.uid != geteuid() || entry.gid != getegid() {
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
        try setTimes(of: entry, at: target)
    }

    static func setTimes(of entry: LayerEntry, at target: DirectoryEntry) throws(SnapshotError) {
        let time = timespec(tv_sec: Int(entry.modified.seconds), tv_nsec: Int(entry.modified.nanoseconds))
        try target.perform("utimensat") { utimensat($0, $1, [time, time], AT_SYMLINK_NOFOLLOW) }
    }

    /// Sets the metadata of a layer's root directory at `path`.
    static func setMetadata(ofRoot path: String, to entry: LayerEntry) throws(SnapshotError) {
        try setMetadata(of: entry, at: DirectoryEntry(directory: .directory(path), name: [], path: []))
    }
}
