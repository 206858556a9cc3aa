internal import CLinux
internal import Glibc

/// Lists and changes the mounts of this process's mount namespace.
package enum MountTable {
    /// One line of proc_pid_mountinfo(5).
    package struct Entry: Hashable, Sendable {
        package let mountPoint: String
        package let fileSystemType: String
    }

    private static let path = "/proc/self/mountinfo"
    /// An overlay of 500 layers takes about 50 KB.
    private static let bytesMax = 256 << 20

    /// Returns all mounts, oldest first.
    package static func entries() throws(SystemError) -> [Entry] {
        guard let content = try FileDescriptor.open(path, O_RDONLY).readAll(bytesMax: bytesMax, name: path) else {
            throw SystemError("read", path, code: EFBIG)
        }
        return parse(content)
    }

    /// Parses lines of the form `ID PARENT DEVICE ROOT MOUNT_POINT OPTIONS [TAG...] - TYPE SOURCE OPTIONS`.
    static func parse(_ content: [UInt8]) -> [Entry] {
        content.split(separator: UInt8(ascii: "\n")).compactMap { line in
            let fields = line.split(separator: UInt8(ascii: " "))
            guard let dash = fields.dropFirst(6).firstIndex(where: { $0.elementsEqual("-".utf8) }),
                let type = fields[(dash + 1)...].first
            else { return nil }
            return Entry(mountPoint: unescaped(fields[4]), fileSystemType: String(decoding: type, as: UTF8.self))
        }
    }

    /// Decodes the octal escapes, such as `\040`, that stand for space, tab, newline and backslash.
    private static func unescaped(_ field: ArraySlice<UInt8>) -> String {
        var (rest, result) = (field, [UInt8]())
        while let byte = rest.popFirst() {
            let code =
                byte == UInt8(ascii: "\\") ? UInt8(String(decoding: rest.prefix(3), as: UTF8.self), radix: 8) : nil
            result.append(code ?? byte)
            if code != nil { rest = rest.dropFirst(3) }
        }
        return String(decoding: result, as: UTF8.self)
    }

    /// Mounts an overlay at `target`; it is read-only without `upper` and `work`.
    ///
    /// All other paths are relative to `base`. `lowers` lists the uppermost layer first. `links` is a directory that is
    /// created on kernels before 6.5, which need short names for the layers.
    package static func mountOverlay(
        base: String, lowers: [String], upper: String?, work: String?, target: String, links: String
    ) throws(SystemError) {
        let strings = CStrings()
        defer { withExtendedLifetime(strings) {} }
        var overlay = linux_overlay(
            base: strings.copy(base), lowers: strings.array(lowers), lower_count: lowers.count,
            upper: strings.copy(upper), work: strings.copy(work), target: strings.copy(target),
            links: strings.copy(links), has_user_marks: UserNamespace.current == nil ? 0 : 1)
        var stage: UnsafePointer<CChar>?
        let code = linux_mount_overlay(&overlay, &stage)
        guard code == 0 else {
            throw SystemError(
                "overlay " + (stage.map { String(cString: $0) } ?? "mount"), base + "/" + target, code: code)
        }
    }

    /// Mounts binfmt_misc without attaching it to a directory, and returns its root.
    package static func openBinfmtMisc() throws(SystemError) -> FileDescriptor {
        try .checked(linux_open_binfmt_misc(), "mount", "binfmt_misc")
    }

    /// Makes the file system at `path` read-only in all of its mounts, including detached ones.
    ///
    /// Returns false if a process has one of its files open for writing, or holds a deleted one.
    package static func makeReadOnly(_ path: String) throws(SystemError) -> Bool {
        guard mount(nil, path, nil, UInt(MS_REMOUNT | MS_RDONLY), nil) != 0 else { return true }
        guard errno == EBUSY else { throw SystemError("remount", path, code: errno) }
        return false
    }

    /// Permanently moves the calling thread into a new mount namespace, from which no mount propagates.
    package static func unshare() throws(SystemError) {
        let code = linux_leave_mounts()
        guard code == 0 else { throw SystemError("unshare the mounts", code: -code) }
    }

    /// Unmounts `path`, lazily if it is busy; does nothing if it is not a mount point.
    package static func unmount(_ path: String) throws(SystemError) {
        let code = linux_unmount(path)
        guard code == 0 || code == EINVAL || code == ENOENT else { throw SystemError("umount2", path, code: code) }
    }
}

extension MountTable {
    /// Returns the type of the file system that holds a path, such as `ext4`; nil if it is unknown.
    package static func fileSystemType(of root: String) -> String? {
        let resolved = realpath(root, nil)
        defer { free(resolved) }
        let path = resolved.map { String(cString: $0) } ?? root
        let mounts = ((try? entries()) ?? []).filter {
            $0.mountPoint == "/" || (path + "/").hasPrefix($0.mountPoint + "/")
        }
        // The deepest mount wins, and of two at one mount point the later one.
        return mounts.reversed().max { $0.mountPoint.utf8.count < $1.mountPoint.utf8.count }?.fileSystemType
    }
}
