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

    private init(_ directory: FileDescriptor, path: String) {
        self.directory = directory
        self.path = path
    }

    var descriptor: Int32 { directory.number }

    /// Opens the root of a tree.
    ///
    /// The root's own path may contain symbolic links.
    static func openRoot(_ path: String) throws(FileSyncError) -> DirectoryHandle {
        do throws(SystemError) {
            return DirectoryHandle(try FileDescriptor.open(path, O_RDONLY | O_DIRECTORY), path: "")
        } catch {
            throw FileSyncError(error)
        }
    }

    /// Opens a subdirectory without following symbolic links.
    func openDirectory(_ relative: String) throws(FileSyncError) -> DirectoryHandle {
        let full = SyncPath.join(path, relative)
        let target = relative.isEmpty ? "." : relative
        return DirectoryHandle(try open(target, O_RDONLY | O_DIRECTORY, shown: full), path: full)
    }

    /// Opens a file below this directory for reading.
    ///
    /// Opening a device or FIFO does not block.
    func openFile(_ relative: String) throws(FileSyncError) -> OpenFile {
        let full = SyncPath.join(path, relative)
        return OpenFile(try open(relative, O_RDONLY | O_NONBLOCK | O_NOCTTY, shown: full), path: full)
    }

    /// Creates a file that only its owner can access.
    func createFile(_ name: String) throws(FileSyncError) -> OpenFile {
        let full = SyncPath.join(path, name)
        return OpenFile(try open(name, O_WRONLY | O_CREAT | O_EXCL, mode: 0o600, shown: full), path: full)
    }

    private func open(
        _ relative: String, _ flags: Int32, mode: UInt32 = 0, shown: String
    ) throws(FileSyncError) -> FileDescriptor {
        do throws(SystemError) {
            return try directory.open(beneath: relative, flags | O_NOFOLLOW, mode: mode, shown: shown)
        } catch {
            throw FileSyncError(error)
        }
    }

    /// Returns an entry's metadata without following links, or nil if it does not exist.
    func stat(_ name: String) throws(FileSyncError) -> Glibc.stat? {
        var result = Glibc.stat()
        if fstatat(descriptor, name, &result, AT_SYMLINK_NOFOLLOW) == 0 { return result }
        guard errno == ENOENT else { throw .last("lstat", SyncPath.join(path, name)) }
        return nil
    }

    /// The names in the directory as bytes, sorted, without `.` and `..`.
    func names() throws(FileSyncError) -> [[UInt8]] {
        do throws(SystemError) { return try DirectoryListing.names(in: directory, shown: path) } catch {
            throw FileSyncError(error)
        }
    }

    func readLink(_ name: String) throws(FileSyncError) -> [UInt8] {
        do throws(SystemError) { return try directory.readLink(name, shown: SyncPath.join(path, name)) } catch {
            throw FileSyncError(error)
        }
    }

    /// Returns a path to an entry through this descriptor, for system calls without an `at` variant.
    func processPath(_ name: String) -> [CChar] { directory.procPath(of: Array(name.utf8CString)) }
}

extension OpenFile {
    /// Reads up to `count` bytes; the result is empty at end of file.
    func read(upTo count: Int) throws(FileSyncError) -> [UInt8] {
        var result = Result<Int, SystemError>.success(0)
        let bytes = [UInt8](unsafeUninitializedCapacity: count) { buffer, filled in
            let space = UnsafeMutableRawBufferPointer(start: buffer.baseAddress, count: count)
            result = Result { () throws(SystemError) in try read(into: space) }
            filled = (try? result.get()) ?? 0
        }
        if case .failure(let error) = result { throw FileSyncError(error) }
        return bytes
    }

    func write(_ bytes: UnsafeRawBufferPointer) throws(FileSyncError) {
        do throws(SystemError) { try descriptor.writeAll(bytes, name: path) } catch { throw FileSyncError(error) }
    }
}

extension DirectoryHandle {
    private func check(_ result: Int32, _ call: String, _ name: String) throws(FileSyncError) {
        guard result == 0 else { throw .last(call, SyncPath.join(path, name)) }
    }

    func makeDirectory(_ name: String) throws(FileSyncError) {
        try check(mkdirat(descriptor, name, 0o700), "mkdir", name)
    }

    func makeSymlink(_ name: String, to target: String) throws(FileSyncError) {
        try check(symlinkat(target, descriptor, name), "symlink", name)
    }

    /// Creates a FIFO or device with the type bits of `mode`.
    func makeNode(_ name: String, mode: UInt32, device: dev_t) throws(FileSyncError) {
        try check(mknodat(descriptor, name, (mode & S_IFMT) | 0o600, device), "mknod", name)
    }

    func makeLink(_ name: String, to target: String, in directory: DirectoryHandle) throws(FileSyncError) {
        try check(linkat(directory.descriptor, target, descriptor, name, 0), "link", name)
    }

    func rename(_ name: String, to other: String) throws(FileSyncError) {
        try check(renameat(descriptor, name, descriptor, other), "rename", other)
    }

    func unlink(_ name: String) throws(FileSyncError) {
        try check(unlinkat(descriptor, name, 0), "unlink", name)
    }

    /// Applies the owner and the metadata of `entry` to an entry that the caller created or checked.
    ///
    /// The owner is set first, because changing it clears set-uid bits and capabilities. The time is set last. A file
    /// passed as `open` is not looked up again.
    func setMetadata(
        _ name: String, of entry: Fsutil_Types_Stat, owner: (uid: uid_t, gid: gid_t), open: OpenFile? = nil
    ) throws(FileSyncError) {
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
    func setMode(_ name: String, _ mode: UInt32) throws(FileSyncError) {
        try check(fchmodat(descriptor, name, mode & 0o7777, 0), "chmod", name)
    }

    /// Sets extended attributes as far as the file system and the process's privileges allow.
    ///
    /// Skips `trusted.*`: overlayfs interprets those names, and this tree may become one of its layers.
    private func setExtendedAttributes(_ name: String, _ attributes: [String: [UInt8]]) {
        for (key, value) in attributes where !key.hasPrefix("trusted.") && !key.hasPrefix("user.overlay.") {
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

    /// Removes an entry recursively.
    func removeTree(_ name: [UInt8]) throws(FileSyncError) {
        let shown = SyncPath.join(path, String(decoding: name, as: UTF8.self))
        do throws(SystemError) {
            try FileTree.remove(name.map { CChar(bitPattern: $0) } + [0], in: directory, shown: shown)
        } catch {
            throw FileSyncError(error)
        }
    }
}

extension timespec {
    init(nanoseconds: Int64) {
        let (seconds, rest) = nanoseconds.quotientAndRemainder(dividingBy: 1_000_000_000)
        self.init(tv_sec: Int(rest < 0 ? seconds - 1 : seconds), tv_nsec: Int(rest < 0 ? rest + 1_000_000_000 : rest))
    }

    var nanoseconds: Int64 { Int64(tv_sec) &* 1_000_000_000 &+ Int64(tv_nsec) }
}
