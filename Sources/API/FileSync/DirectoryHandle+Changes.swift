internal import Protos
internal import Files
internal import Glibc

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

    /// Makes a fifo or device with the type bits of `mode`.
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

    /// Gives an entry that the caller made or checked the owner and all that `entry` says of it.
    ///
    /// A change of owner clears set-uid bits and capabilities, so it comes first; the time comes last. A file that is
    /// `open` is not looked up again.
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

    /// Sets the permission bits of an entry that is no symbolic link and was made or checked by the caller.
    func setMode(_ name: String, _ mode: UInt32) throws(FileSyncError) {
        try check(fchmodat(descriptor, name, mode & 0o7777, 0), "chmod", name)
    }

    /// Sets extended attributes as far as the file system and our rights allow.
    ///
    /// `trusted.*` never: such names carry meaning for overlayfs, and this tree may become one of its layers.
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

    /// Removes an entry and, of a directory, all below it.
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
