internal import Files
internal import Glibc
internal import Protos

/// An open directory.
///
/// Each operation addresses one entry and never follows a symbolic link.
struct DirectoryHandle: Sendable {
    let directory: FileDescriptor
    /// The path relative to the root, for error messages.
    let path: String

    var descriptor: Int32 { directory.number }

    /// Whether this is the directory at `other`; unlike `==`, it tells Unicode's normalization forms apart.
    func isAt(_ other: String) -> Bool { path.utf8.elementsEqual(other.utf8) }

    /// Opens the root of a tree.
    ///
    /// The root's own path may contain symbolic links.
    static func openRoot(_ path: String) throws(SystemError) -> DirectoryHandle {
        DirectoryHandle(directory: try FileDescriptor.open(path, O_RDONLY | O_DIRECTORY), path: "")
    }

    /// Opens a subdirectory without following symbolic links.
    func openDirectory(_ relative: String) throws(SystemError) -> DirectoryHandle {
        let opened = try open(relative, O_RDONLY | O_DIRECTORY)
        return DirectoryHandle(directory: opened.descriptor, path: opened.path)
    }

    /// Opens a file below this directory for reading.
    ///
    /// Opening a device or FIFO does not block.
    func openFile(_ relative: String) throws(SystemError) -> OpenFile {
        try open(relative, O_RDONLY | O_NONBLOCK | O_NOCTTY)
    }

    /// Creates a file that only its owner can access.
    func createFile(_ name: String) throws(SystemError) -> OpenFile {
        try open(name, O_WRONLY | O_CREAT | O_EXCL, mode: 0o600)
    }

    private func open(_ relative: String, _ flags: Int32, mode: UInt32 = 0) throws(SystemError) -> OpenFile {
        let full = SyncPath.join(path, relative)
        let target = relative.isEmpty ? "." : relative
        return OpenFile(try directory.open(beneath: target, flags | O_NOFOLLOW, mode: mode, shown: full), path: full)
    }

    /// Returns an entry's metadata without following links, or nil if it does not exist.
    func stat(_ name: String) throws(SystemError) -> Glibc.stat? {
        var result = Glibc.stat()
        if fstatat(descriptor, name, &result, AT_SYMLINK_NOFOLLOW) == 0 { return result }
        guard errno == ENOENT else { throw SystemError("lstat", SyncPath.join(path, name), code: errno) }
        return nil
    }

    /// The names in the directory as bytes, sorted, without `.` and `..`.
    func names() throws(SystemError) -> [[UInt8]] {
        try DirectoryListing.names(in: directory, shown: path)
    }

    func readLink(_ name: String) throws(SystemError) -> [UInt8] {
        try directory.readLink(name, shown: SyncPath.join(path, name))
    }

    /// Returns a path to an entry through this descriptor, for system calls without an `at` variant.
    func processPath(_ name: String) -> [CChar] { directory.procPath(of: Array(name.utf8CString)) }
}

extension OpenFile {
    /// Reads up to `count` bytes; the result is empty at end of file.
    func read(upTo count: Int) throws(SystemError) -> [UInt8] {
        try [UInt8](unsafeUninitializedCapacity: count) { buffer, filled throws(SystemError) in
            filled = try read(into: UnsafeMutableRawBufferPointer(start: buffer.baseAddress, count: count))
        }
    }

    func write(_ bytes: UnsafeRawBufferPointer) throws(SystemError) {
        try descriptor.writeAll(bytes, name: path)
    }
}

extension DirectoryHandle {
    private func check(_ result: Int32, _ call: String, _ name: String) throws(SystemError) {
        guard result == 0 else { throw SystemError(call, SyncPath.join(path, name), code: errno) }
    }

    func makeDirectory(_ name: String) throws(SystemError) {
        try check(mkdirat(descriptor, name, 0o700), "mkdir", name)
    }

    func makeSymlink(_ name: String, to target: String) throws(SystemError) {
        try check(symlinkat(target, descriptor, name), "symlink", name)
    }

    /// Creates a FIFO or device with the type bits of `mode`.
    func makeNode(_ name: String, mode: UInt32, device: dev_t) throws(SystemError) {
        try check(mknodat(descriptor, name, (mode & S_IFMT) | 0o600, device), "mknod", name)
    }

    func makeLink(_ name: String, to target: String, in directory: DirectoryHandle) throws(SystemError) {
        try check(linkat(directory.descriptor, target, descriptor, name, 0), "link", name)
    }

    func rename(_ name: String, to other: String) throws(SystemError) {
        try check(renameat(descriptor, name, descriptor, other), "rename", other)
    }

    func unlink(_ name: String) throws(SystemError) {
        try check(unlinkat(descriptor, name, 0), "unlink", name)
    }

    /// Applies the owner and the metadata of `entry` to an entry that the caller created or checked.
    ///
    /// The owner is set first, because changing it clears set-uid bits and capabilities. The time is set last. A file
    /// passed as `open` is not looked up again.
    func setMetadata(
        _ name: String, of entry: Fsutil_Types_Stat, owner: (uid: uid_t, gid: gid_t), open: OpenFile? = nil
    ) throws(SystemError) {
        let mode = GoFileMode.toStat(entry.mode)
        var times = [timespec.omit, timespec(nanoseconds: entry.modTime)]
        if let open, entry.xattrs.isEmpty {
            try check(fchown(open.descriptor.number, owner.uid, owner.gid), "chown", name)
            try check(fchmod(open.descriptor.number, mode & 0o7777), "chmod", name)
            return try check(futimens(open.descriptor.number, &times), "utimensat", name)
        }
        try check(fchownat(descriptor, name, owner.uid, owner.gid, AT_SYMLINK_NOFOLLOW), "chown", name)
        // Links have no mode of their own.
        if mode & S_IFMT != S_IFLNK { try setMode(name, mode) }
        setExtendedAttributes(name, entry.xattrs.mapValues { Array($0) })
        try check(utimensat(descriptor, name, &times, AT_SYMLINK_NOFOLLOW), "utimensat", name)
    }

    /// Sets the permission bits of an entry that the caller created or checked.
    ///
    /// It must not be a symbolic link.
    func setMode(_ name: String, _ mode: UInt32) throws(SystemError) {
        try check(fchmodat(descriptor, name, mode & 0o7777, 0), "chmod", name)
    }

    private static let reservedPrefixes = ["trusted.overlay.", "trusted.peerbuild.", "user.overlay."]
    /// The attributes that a machine's security modules give to its files.
    private static let labelPrefixes = ["security.selinux", "security.SMACK64", "security.ima", "security.evm"]

    /// Sets extended attributes as far as the file system and the process's privileges allow.
    ///
    /// Skips the names that overlayfs and the node interpret.
    private func setExtendedAttributes(_ name: String, _ attributes: [String: [UInt8]]) {
        for (key, value) in attributes where !Self.reservedPrefixes.contains(where: key.hasPrefix) {
            try? ExtendedAttributes.set(key, to: value, at: processPath(name), shown: name)
        }
    }

    /// Every readable extended attribute of an entry except macOS's own.
    func extendedAttributes(_ name: String) -> [String: [UInt8]] {
        let path = processPath(name)
        var attributes: [String: [UInt8]] = [:]
        for raw in (try? ExtendedAttributes.names(at: path, shown: name)) ?? [] {
            let bytes = raw.dropLast().map { UInt8(bitPattern: $0) }
            guard let key = String(validating: bytes, as: UTF8.self), !key.hasPrefix("com.apple.") else { continue }
            attributes[key] = try? ExtendedAttributes.value(of: raw, at: path, shown: key)
        }
        return attributes
    }

    /// Whether an extended attribute of a client's file is part of a build context.
    ///
    /// BuildKit 0.32 loses `security.capability`, because it sets the owner afterwards.
    static func isContextAttribute(_ key: String) -> Bool {
        key != "security.capability" && !reservedPrefixes.contains(where: key.hasPrefix)
            && !labelPrefixes.contains(where: key.hasPrefix)
            && (!key.hasPrefix("system.") || key.hasPrefix("system.posix_acl_"))
    }

    /// Removes an entry recursively.
    func removeTree(_ name: [UInt8]) throws(SystemError) {
        let shown = SyncPath.join(path, String(decoding: name, as: UTF8.self))
        try FileTree.remove(name.cString, in: directory, shown: shown)
    }
}

extension timespec {
    init(nanoseconds: Int64) {
        let (seconds, rest) = nanoseconds.quotientAndRemainder(dividingBy: 1_000_000_000)
        self.init(tv_sec: Int(rest < 0 ? seconds - 1 : seconds), tv_nsec: Int(rest < 0 ? rest + 1_000_000_000 : rest))
    }

    var nanoseconds: Int64 { Int64(tv_sec) &* 1_000_000_000 &+ Int64(tv_nsec) }
}
