internal import CLinux
package import Glibc

/// A directory that acts as `/`, like a chroot: no path, symbolic link or `..` escapes it.
///
/// Paths are resolved by `openat2` with RESOLVE_IN_ROOT, or component by component if they need not exist. Devices
/// are never opened, because a build can create any and no device cgroup restricts the node.
package final class RootedTree: Sendable {
    /// The maximum number of symbolic links in one resolution, as on Linux (path_resolution(7)).
    package static let linksMax = 40

    /// The root, opened with `O_PATH`.
    package let directory: FileDescriptor
    package let path: String

    /// Opens the directory at a trusted path.
    package init(_ path: String) throws(SystemError) {
        self.path = path
        directory = try FileDescriptor.open(path, linux_o_path | O_DIRECTORY)
    }

    /// A resolved path inside the tree, free of symbolic links, which may exist only in part.
    package struct Location: Hashable {
        /// The raw path components; empty for the root.
        package var components: [[UInt8]]
        /// The number of leading components that exist.
        package var existing: Int

        package init(components: [[UInt8]], existing: Int) {
            self.components = components
            self.existing = existing
        }

        package var exists: Bool { existing == components.count }
        package var text: String { "/" + components.map { String(decoding: $0, as: UTF8.self) }.joined(separator: "/") }
        /// The absolute path within the tree; unlike `text`, it is exact for names that are not UTF-8.
        package var bytes: [UInt8] { [UInt8(ascii: "/")] + components.joined(separator: [UInt8(ascii: "/")]) }

        /// The path relative to the root, for `openat`.
        package var relative: [CChar] { Self.relative(components) }

        /// Joins components into a relative C path; no components yield `.`.
        package static func relative(_ components: some Collection<[UInt8]>) -> [CChar] {
            let bytes =
                components.isEmpty ? [UInt8(ascii: ".")] : Array(components.joined(separator: [UInt8(ascii: "/")]))
            // A system call would end the path at a zero byte; the empty path fails instead.
            return bytes.contains(0) ? [0] : bytes.cString
        }

        /// The parent directory; the root is its own parent.
        package var parent: Location { Location(components: components.dropLast(), existing: 0) }

        /// Returns the location of an entry of this directory.
        package func appending(_ name: [UInt8]) -> Location {
            Location(components: components + [name], existing: existing)
        }
    }

    /// Opens a path, following links inside the tree.
    package func open(_ path: String, _ flags: Int32, mode: UInt32 = 0) throws(SystemError) -> FileDescriptor {
        try open(Array(path.utf8CString), flags, mode: mode, resolving: linux_resolve_in_root, shown: path)
    }

    /// Opens a resolved location; fails if one of its components has since become a symbolic link.
    package func open(_ location: Location, _ flags: Int32, mode: UInt32 = 0) throws(SystemError) -> FileDescriptor {
        try open(location.relative, flags, mode: mode, resolving: linux_resolve_in_root_no_links, shown: location.text)
    }

    /// Opens a resolved location of any type with `O_PATH`; fails if it or one of its parents is a symbolic link.
    package func openPath(_ location: Location) throws(SystemError) -> FileDescriptor {
        try open(location, linux_o_path)
    }

    private func open(
        _ path: [CChar], _ flags: Int32, mode: UInt32, resolving: UInt64, shown: String
    ) throws(SystemError) -> FileDescriptor {
        guard flags & (O_DIRECTORY | O_EXCL | linux_o_path) == 0 else {
            let result = linux_open_below(directory.number, path, flags, mode_t(mode), resolving)
            return try FileDescriptor.checked(result, "open", shown)
        }
        let result = linux_open_below(directory.number, path, linux_o_path | flags & O_NOFOLLOW, 0, resolving)
        if result == -ENOENT, flags & O_CREAT != 0 {
            return try open(path, flags | O_EXCL, mode: mode, resolving: resolving, shown: shown)
        }
        let found = try FileDescriptor.checked(result, "open", shown)
        defer { withExtendedLifetime(found) {} }
        guard let type = found.status?.fileType, type != S_IFCHR, type != S_IFBLK else {
            throw SystemError("open", shown, code: EACCES)
        }
        do { return try FileDescriptor.open(found.procPath, flags & ~(O_NOFOLLOW | O_CREAT)) } catch {
            // The file exists, but overlayfs reports ENOENT if its content is missing from a data-only layer.
            throw SystemError("open", shown, code: error.code == ENOENT ? EIO : error.code)
        }
    }

    /// Returns the path on the host of an existing entry, following links inside the tree.
    package func realPath(of path: String, wantsDirectory: Bool) throws(SystemError) -> String {
        try open(path, linux_o_path | (wantsDirectory ? O_DIRECTORY : 0)).currentPath(shown: path)
    }

    /// Resolves a path that need not exist, following a link in the last component only if `followsLast`.
    package func resolve(_ path: String, followsLast: Bool = true) throws(SystemError) -> Location {
        try resolve(Array(path.utf8), followsLast: followsLast, shown: path)
    }

    /// Resolves a path that need not be UTF-8; `shown` is for error messages.
    package func resolve(_ path: [UInt8], followsLast: Bool, shown: String) throws(SystemError) -> Location {
        guard !path.contains(0) else { throw SystemError("resolve", shown, code: EINVAL) }
        var pending = Self.split(path).reversed() as [[UInt8]]
        var components: [[UInt8]] = []
        // Most parents exist and contain no link, which one call shows.
        let parent = Location(components: Array(pending.dropFirst().reversed()), existing: 0)
        if parent.components.count > 1, !parent.components.contains(where: { "..".utf8.starts(with: $0) }),
            status(parent)?.isDirectory == true
        {
            components = parent.components
            pending = [pending[0]]
        }
        var existing = components.count
        var links = 0
        while let name = pending.popLast() {
            if name == [UInt8(ascii: ".")] { continue }
            if name == Array("..".utf8) {
                if !components.isEmpty { components.removeLast() }
                existing = min(existing, components.count)
                continue
            }
            components.append(name)
            guard existing == components.count - 1 else { continue }
            let location = Location(components: components, existing: existing)
            guard let status = status(location) else { continue }
            if status.fileType == S_IFLNK, followsLast || !pending.isEmpty {
                links += 1
                guard links <= Self.linksMax else { throw SystemError("resolve", shown, code: ELOOP) }
                let target = try readLink(location)
                components.removeLast()
                if target.first == UInt8(ascii: "/") { components = [] }
                existing = components.count
                pending += Self.split(target).reversed()
                continue
            }
            existing = components.count
        }
        return Location(components: components, existing: existing)
    }

    /// Returns the status of a location, or nil if it does not exist or one of its parents has become a link.
    package func status(_ location: Location) -> stat? { directory.status(beneath: location.relative) }

    /// Returns the target of the link at a location; fails if one of its parents has become a link.
    package func readLink(_ location: Location) throws(SystemError) -> [UInt8] {
        let (parent, name) = try openParent(of: location)
        return try parent.readLink(name, shown: location.text)
    }

    private static func split(_ path: [UInt8]) -> [[UInt8]] {
        path.split(separator: UInt8(ascii: "/")).map(Array.init)
    }

    /// Creates a directory and its missing parents, leaving existing directories unchanged.
    ///
    /// `time` is the modification time of the new directories; nil is the current time. Returns the new directories,
    /// outermost first. For `mode` and `owner`, see `setMetadata(ofNew:in:owner:mode:time:shown:)`.
    @discardableResult
    package func makeDirectories(
        _ path: String, mode: UInt32, owner: (uid: UInt32, gid: UInt32)?, time: timespec? = nil
    ) throws(SystemError) -> [Location] {
        try makeDirectories(Array(path.utf8), mode: mode, owner: owner, time: time)
    }

    /// Creates the directories of a path that need not be UTF-8.
    @discardableResult
    package func makeDirectories(
        _ bytes: [UInt8], mode: UInt32, owner: (uid: UInt32, gid: UInt32)?, time: timespec? = nil
    ) throws(SystemError) -> [Location] {
        let path = String(decoding: bytes, as: UTF8.self)
        let location = try resolve(bytes, followsLast: true, shown: path)
        guard !location.exists else {
            guard status(location)?.isDirectory == true else { throw SystemError("mkdir", path, code: ENOTDIR) }
            return []
        }
        var made: [Location] = []
        for count in (location.existing + 1)...location.components.count {
            let part = Location(components: Array(location.components[..<count]), existing: count)
            let (parent, name) = try openParent(of: part)
            if mkdirat(parent.number, name, mode_t(mode)) != 0 {
                let code = errno
                // In a cache mount, another step may have created it meanwhile.
                if code == EEXIST, parent.status(of: name)?.isDirectory == true { continue }
                throw SystemError("mkdir", part.text, code: code)
            }
            try Self.setMetadata(ofNew: name, in: parent, owner: owner, mode: mode, time: nil, shown: part.text)
            made.append(part)
        }
        if let time { try setTimes(of: made, to: time) }
        return made
    }

    /// Sets modification times, innermost first; call it after the last entry has been created in the directories.
    package func setTimes(of locations: [Location], to time: timespec) throws(SystemError) {
        for location in locations.reversed() {
            let (parent, name) = try openParent(of: location)
            try Self.setMetadata(parent, name, owner: nil, mode: nil, time: time, shown: location.text)
        }
    }

    /// Opens the parent of a location and returns it with the entry's name; the root is `.` in itself.
    package func openParent(of location: Location) throws(SystemError) -> (directory: FileDescriptor, name: [CChar]) {
        let parent = location.parent
        do throws(SystemError) {
            let directory = try open(parent, O_RDONLY | O_DIRECTORY)
            return (directory, Location.relative(location.components.suffix(1)))
        } catch {
            throw error.code == ENOENT ? SystemError("lstat", parent.text, code: ENOENT) : error
        }
    }

    /// Gives an entry that was just created with `mode` the metadata that it would have if root had no umask.
    ///
    /// It inherits the group of a setgid parent, and a directory also inherits that bit. `owner` overrides the user and
    /// group. A default ACL of the parent restricts the mode (acl(5)).
    package static func setMetadata(
        ofNew name: [CChar], in parent: FileDescriptor, owner: (uid: UInt32, gid: UInt32)?, mode: UInt32?,
        time: timespec?, shown: String
    ) throws(SystemError) {
        guard let directory = parent.status, let entry = parent.status(of: name) else {
            throw SystemError("lstat", shown, code: errno)
        }
        let group = directory.st_mode & S_ISGID != 0 ? directory.st_gid : 0
        let ignoresUmask = fgetxattr(parent.number, "system.posix_acl_default", nil, 0) > 0
        try setMetadata(
            parent, name, owner: owner ?? (0, group),
            mode: ignoresUmask ? nil : mode.map { $0 | entry.st_mode & S_ISGID }, time: time, shown: shown)
    }

    /// Sets the owner, mode, extended attributes and time of an entry; nil values are left unchanged.
    ///
    /// The owner is set first, because chown(2) clears setuid bits and `security.capability` (capabilities(7)). The
    /// time is set last. Attributes that the file system does not support are skipped.
    package static func setMetadata(
        _ directory: FileDescriptor, _ name: [CChar], owner: (uid: UInt32, gid: UInt32)?, mode: UInt32?,
        attributes: [(name: String, value: [UInt8])] = [], time: timespec?, shown: String
    ) throws(SystemError) {
        if let owner, fchownat(directory.number, name, owner.uid, owner.gid, AT_SYMLINK_NOFOLLOW) != 0 {
            throw SystemError("chown", shown, code: errno)
        }
        if let mode, fchmodat(directory.number, name, mode_t(mode & 0o7777), AT_SYMLINK_NOFOLLOW) != 0 {
            let code = errno
            // A link has no mode of its own, and a hard link in an archive may name one.
            if directory.status(of: name)?.fileType != S_IFLNK { throw SystemError("chmod", shown, code: code) }
        }
        if !attributes.isEmpty {
            let entry = directory.procPath(of: name)
            for attribute in attributes {
                try ExtendedAttributes.setIfSupported(attribute.name, to: attribute.value, at: entry, shown: shown)
            }
        }
        if let time, utimensat(directory.number, name, [time, time], AT_SYMLINK_NOFOLLOW) != 0 {
            throw SystemError("utimensat", shown, code: errno)
        }
    }
}
