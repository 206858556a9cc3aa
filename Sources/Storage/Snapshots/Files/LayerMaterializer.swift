internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// Creates the entries of a manifest in an empty directory, in overlayfs format.
///
/// No other process uses the directory, and parents are opened without following symbolic links, so nothing outside it
/// can be reached. Call `makeDirectories`, then `makeFile` or `place` for each file, then `finish`.
struct LayerMaterializer: ~Copyable {
    let manifest: LayerManifest
    private let root: FileDescriptor
    private let rootPath: String
    /// The last directory used, which consecutive entries share.
    private var parent: (path: ArraySlice<UInt8>, directory: FileDescriptor)?

    init(_ manifest: LayerManifest, at path: String) throws(SnapshotError) {
        self.manifest = manifest
        rootPath = path
        root = try FileDescriptor.directory(path)
    }

    private mutating func withParent<Value>(
        of path: [UInt8], _ body: (FileDescriptor, _ name: ArraySlice<UInt8>) throws(SnapshotError) -> Value
    ) throws(SnapshotError) -> Value {
        let (parentPath, name) = split(path)
        if let parent, parent.path == parentPath { return try body(parent.directory, name) }
        let directory = try root.directory(beneath: parentPath)
        parent = (parentPath, directory)
        return try body(directory, name)
    }

    mutating func makeDirectories() throws(SnapshotError) {
        for entry in manifest.entries where entry.isDirectory && !entry.path.isEmpty {
            try withParent(of: entry.path) { (directory, name) throws(SnapshotError) in
                // The directory exists when a pull is resumed; `withParent` rejects any other file type.
                guard withCPath(name, { mkdirat(directory.number, $0, 0o700) }) == 0 || errno == EEXIST else {
                    throw .last("mkdirat", entry.displayPath)
                }
            }
        }
    }

    /// Creates an empty file for `entry`; `finish` sets its metadata.
    mutating func makeFile(_ entry: LayerEntry) throws(SnapshotError) -> FileDescriptor {
        let raw = try withParent(of: entry.path) { (directory, name) throws(SnapshotError) -> Int32 in
            withCPath(name) { openat(directory.number, $0, O_RDWR | O_CREAT | O_EXCL | O_NOFOLLOW | O_CLOEXEC, 0o600) }
        }
        guard raw >= 0 else { throw .last("openat", entry.displayPath) }
        return FileDescriptor(raw)
    }

    /// Opens the file of `entry` for writing, and creates it if necessary.
    mutating func openFile(_ entry: LayerEntry) throws(SnapshotError) -> FileDescriptor {
        let raw = try withParent(of: entry.path) { (directory, name) throws(SnapshotError) -> Int32 in
            let flags = O_WRONLY | O_CREAT | O_NOFOLLOW | O_CLOEXEC | O_NONBLOCK
            return withCPath(name) { name in
                let raw = openat(directory.number, name, flags, 0o600)
                // A damaged layer may have a symbolic link in place of the file.
                guard raw < 0, errno == ELOOP, unlinkat(directory.number, name, 0) == 0 else { return raw }
                return openat(directory.number, name, flags, 0o600)
            }
        }
        guard raw >= 0 else { throw .last("openat", entry.displayPath) }
        return FileDescriptor(raw)
    }

    /// Sets the metadata of a complete file.
    mutating func setMetadata(of entry: LayerEntry) throws(SnapshotError) {
        try withParent(of: entry.path) { (directory, name) throws(SnapshotError) in
            try Self.setMetadata(of: entry, in: directory, name: name)
        }
    }

    /// Moves a file from elsewhere on the same file system to the path of `entry`.
    mutating func place(_ file: String, as entry: LayerEntry) throws(SnapshotError) {
        try withParent(of: entry.path) { (directory, name) throws(SnapshotError) in
            guard withCPath(name, { renameat(AT_FDCWD, file, directory.number, $0) }) == 0 else {
                throw .last("renameat", entry.displayPath)
            }
        }
    }

    /// Creates `entry` as a hard link to a file that already has the entry's metadata.
    mutating func link(
        _ source: FileDescriptor, _ sourcePath: [UInt8], as entry: LayerEntry
    ) throws(SnapshotError) {
        let sourceName = split(sourcePath).name
        let code = try withParent(of: entry.path) { (directory, name) throws(SnapshotError) -> Int32 in
            withCPath(sourceName) { old in withCPath(name) { linkat(source.number, old, directory.number, $0, 0) } }
                == 0 ? 0 : errno
        }
        guard code == 0 else { throw .failed("linkat", entry.displayPath, code: code) }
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
                try withParent(of: entry.path) { (directory, name) throws(SnapshotError) in
                    try Self.make(entry, in: directory, name: name)
                }
                if entry.isWhiteout { continue }
            }
            try setMetadata(of: entry)
        }
        for entry in manifest.entries {
            guard case .hardlink(let target) = entry.kind else { continue }
            let (targetParent, targetName) = split(target)
            let from = try root.directory(beneath: targetParent)
            let code = try withParent(of: entry.path) { (directory, name) throws(SnapshotError) -> Int32 in
                Self.make(in: directory, name) { name in
                    withCPath(targetName) { linkat(from.number, $0, directory.number, name, 0) }
                }
            }
            guard code == 0 else { throw .failed("linkat", entry.displayPath, code: code) }
        }
        for entry in manifest.entries.reversed() where entry.isDirectory {
            if entry.path.isEmpty {
                try Self.setMetadata(ofRoot: rootPath, to: entry)
                continue
            }
            try withParent(of: entry.path) { (directory, name) throws(SnapshotError) in
                try Self.setMetadata(of: entry, in: directory, name: name)
            }
        }
        if manifest.entries.first?.path.isEmpty != true {
            try Self.setMetadata(ofRoot: rootPath, to: SnapshotStore.defaultRoot)
        }
    }

    private static func make(
        _ entry: LayerEntry, in directory: FileDescriptor, name: ArraySlice<UInt8>
    ) throws(SnapshotError) {
        let code: Int32
        switch entry.kind {
        case .directory, .file, .hardlink: return
        case .symlink(let target):
            code = make(in: directory, name) { name in withCPath(target) { symlinkat($0, directory.number, name) } }
        case .characterDevice(let major, let minor):
            let device = DeviceNumber(major: major, minor: minor).encoded
            code = make(in: directory, name) { mknodat(directory.number, $0, S_IFCHR | 0o600, device) }
        case .blockDevice(let major, let minor):
            let device = DeviceNumber(major: major, minor: minor).encoded
            code = make(in: directory, name) { mknodat(directory.number, $0, S_IFBLK | 0o600, device) }
        case .fifo: code = make(in: directory, name) { mknodat(directory.number, $0, S_IFIFO | 0o600, 0) }
        case .whiteout: code = make(in: directory, name) { mknodat(directory.number, $0, S_IFCHR, 0) }
        }
        guard code == 0 else { throw .failed("mknodat", entry.displayPath, code: code) }
    }

    /// Calls `body` to create `name`, replacing anything that an interrupted pull left there.
    private static func make(
        in directory: FileDescriptor, _ name: ArraySlice<UInt8>, _ body: (UnsafePointer<CChar>) -> Int32
    ) -> Int32 {
        withCPath(name) { name in
            if body(name) == 0 { return 0 }
            guard errno == EEXIST, unlinkat(directory.number, name, 0) == 0 else { return errno }
            return body(name) == 0 ? 0 : errno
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
    private static func setMetadata(
        of entry: LayerEntry, in directory: FileDescriptor, name: ArraySlice<UInt8>
    ) throws(SnapshotError) {
        let shown = entry.displayPath
        guard withCPath(name, { fchownat(directory.number, $0, entry.uid, entry.gid, AT_SYMLINK_NOFOLLOW) }) == 0 else {
            throw .last("fchownat", shown)
        }
        var isLink = false
        if case .symlink = entry.kind { isLink = true }
        // Only this process creates `name`, and it is not a symbolic link, so the call cannot follow one.
        if !isLink, withCPath(name, { fchmodat(directory.number, $0, mode_t(entry.mode), 0) }) != 0 {
            throw .last("fchmodat", shown)
        }
        let procPath = directory.procPath(name)
        for attribute in entry.attributes { try LayerAttributes.set(attribute, at: procPath, shown) }
        if entry.kind == .directory(isOpaque: true) {
            let mark = ExtendedAttribute(name: LayerAttributes.opaqueName, value: [UInt8(ascii: "y")])
            try LayerAttributes.set(mark, at: procPath, shown)
        }
        try setTimes(of: entry, in: directory, name: name)
    }

    private static func setTimes(
        of entry: LayerEntry, in directory: FileDescriptor, name: ArraySlice<UInt8>
    ) throws(SnapshotError) {
        let time = timespec(tv_sec: Int(entry.modified.seconds), tv_nsec: Int(entry.modified.nanoseconds))
        let both = [time, time]
        guard withCPath(name, { utimensat(directory.number, $0, both, AT_SYMLINK_NOFOLLOW) }) == 0 else {
            throw .last("utimensat", entry.displayPath)
        }
    }

    /// Sets the times of one entry below `root`.
    static func setTimes(of entry: LayerEntry, beneath root: FileDescriptor) throws(SnapshotError) {
        let (parent, name) = split(entry.path)
        let directory = try root.directory(beneath: parent)
        try setTimes(of: entry, in: directory, name: name)
    }

    /// Sets the metadata of a layer's root directory at `path`.
    static func setMetadata(ofRoot path: String, to entry: LayerEntry) throws(SnapshotError) {
        try setMetadata(of: entry, in: FileDescriptor.directory(path), name: [UInt8(ascii: ".")])
    }
}
