internal import Archive
internal import Files
internal import Glibc
internal import Transfer

/// Extracts a tar archive into a directory; no path or link in the archive can escape it.
struct TarExtractor {
    /// The destination directory.
    let tree: RootedTree
    /// The owner of all entries; nil keeps the archive's owners.
    let owner: FileActions.Owner?
    let quota: WriteQuota

    /// The device files that got an empty placeholder, by their paths without links; nil creates real ones.
    var devices: [[UInt8]: LayerEntry.Kind]?

    /// The time of each directory's first entry, by its path without links.
    var directoryTimes: [[UInt8]: timespec] = [:]
    /// The size of the paths of all directory entries.
    var directoryBytes = 0

    /// The directory of the last entry, if no link leads to it; consecutive entries share it.
    var lastParent: (components: [[UInt8]], directory: FileDescriptor)?

    /// Extracts all entries; throws `ArchiveError` for an invalid archive.
    mutating func extract(_ stream: ArchiveStream) throws {
        var reader = TarReader(stream)
        while let entry = try reader.next() { try make(entry, &reader) }
        // Set directory times last, because creating entries changes them.
        for (path, time) in directoryTimes {
            let components = path.split(separator: UInt8(ascii: "/")).map { Array($0) }
            try tree.setTimes(of: [.init(components: components, existing: components.count)], to: time)
        }
    }

    private mutating func make(_ entry: TarEntry, _ reader: inout TarReader) throws {
        let shown = String(decoding: entry.name, as: UTF8.self)
        guard let (location, parent) = try prepareParent(of: entry.name, shown) else { return }
        let name: [CChar] = RootedTree.Location.relative(location.components.suffix(1))
        if let existing = parent.status(of: name), entry.kind != .directory || !existing.isDirectory {
            try FileTree.remove(name, in: parent, shown: shown)
        }
        devices?[location.bytes] = nil
        switch entry.kind {
        case .file:
            let file: FileDescriptor = try makeFile(parent, name, entry, &reader, shown)
            guard entry.attributes.isEmpty else { break }
            let (owner, time): (FileActions.Owner, timespec) = (owner ?? (entry.uid, entry.gid), Self.time(entry))
            try SystemError.check(fchown(file.number, owner.uid, owner.gid), "chown", shown)
            try SystemError.check(fchmod(file.number, mode_t(entry.mode & 0o7777)), "chmod", shown)
            return try SystemError.check(futimens(file.number, [time, time]), "utimensat", shown)
        case .hardlink:
            let target = try locate(entry.linkName, shown)
            let (targetParent, targetName) = try tree.openParent(of: target)
            if let device = devices?[target.bytes] { devices?[location.bytes] = device }
            // A hard link shares the owner, mode and time of its target.
            return try SystemError.check(linkat(targetParent.number, targetName, parent.number, name, 0), "link", shown)
        case .symlink:
            try SystemError.check(symlinkat(entry.linkName.cString, parent.number, name), "symlink", shown)
        // The character device 0:0 is overlayfs' whiteout, which any user may create.
        case .characterDevice where devices != nil && (entry.major, entry.minor) != (0, 0),
            .blockDevice where devices != nil:
            try SystemError.check(mknodat(parent.number, name, S_IFREG | 0o600, 0), "create", shown)
            devices?[location.bytes] =
                entry.kind == .blockDevice
                ? .blockDevice(major: entry.major, minor: entry.minor)
                : .characterDevice(major: entry.major, minor: entry.minor)
        case .characterDevice, .blockDevice, .fifo:
            let type = entry.kind == .fifo ? S_IFIFO : entry.kind == .blockDevice ? S_IFBLK : S_IFCHR
            let device = DeviceNumber(major: entry.major, minor: entry.minor).encoded
            try SystemError.check(mknodat(parent.number, name, type | 0o600, device), "mknod", shown)
        case .directory:
            guard mkdirat(parent.number, name, 0o700) == 0 || errno == EEXIST else {
                throw SystemError("mkdir", shown, code: errno)
            }
            let path = location.bytes
            directoryBytes += path.count
            guard directoryBytes <= LayerManifest.encodedBytesMax else {
                throw ArchiveError.entry(name: shown, "there are too many directories")
            }
            directoryTimes[path] = directoryTimes[path] ?? Self.time(entry)
        }
        // Linux supports user attributes only on files and directories (xattr(7)); BuildKit skips the others.
        let hasUserAttributes = entry.kind == .file || entry.kind == .directory
        let attributes = entry.attributes.map { (name: String(decoding: $0.name, as: UTF8.self), value: $0.value) }
        try RootedTree.setMetadata(
            parent, name, owner: owner ?? (entry.uid, entry.gid),
            mode: entry.kind == .symlink ? nil : UInt32(entry.mode),
            attributes: attributes.filter {
                CopiedAttributes.isCopied($0.name) && (hasUserAttributes || !$0.name.hasPrefix("user."))
            }, time: Self.time(entry), shown: shown)
    }

    /// Charges an entry, and creates and opens its directory; nil for the root.
    private mutating func prepareParent(
        of path: [UInt8], _ shown: String
    ) throws -> (location: RootedTree.Location, parent: FileDescriptor)? {
        let components: [[UInt8]] = Self.components(of: path)
        guard !components.isEmpty else { return nil }
        try quota.charge(DiskUsageMeter.entryBytes, for: shown)
        if let lastParent, lastParent.components[...] == components.dropLast() {
            return (RootedTree.Location(components: components, existing: components.count - 1), lastParent.directory)
        }
        let location: RootedTree.Location = try locate(path, shown)
        // As in BuildKit (73ed6825c), `owner` does not apply to directories that the archive does not list.
        let made = try tree.makeDirectories(location.parent.bytes, mode: 0o755, owner: (0, 0))
        try quota.charge(DiskUsageMeter.entryBytes * Int64(made.count), for: shown)
        let parent: FileDescriptor = try tree.openParent(of: location).directory
        lastParent = location.components == components ? (components.dropLast(), parent) : nil
        return (location, parent)
    }

    private func makeFile(
        _ parent: FileDescriptor, _ name: [CChar], _ entry: TarEntry, _ reader: inout TarReader, _ shown: String
    ) throws -> FileDescriptor {
        let file = try parent.open(entry: name, O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW, mode: 0o600, shown: shown)
        var end: Int64 = 0
        try reader.content(of: entry) { piece, offset in
            if offset > end, lseek(file.number, off_t(offset), SEEK_SET) < 0 {
                throw SystemError("seek", shown, code: errno)
            }
            try quota.charge(Int64(piece.count), for: shown)
            try file.writeAll(piece, name: shown)
            end = offset + Int64(piece.count)
        }
        // A sparse file may end in a hole.
        if end != entry.size { try SystemError.check(ftruncate(file.number, off_t(entry.size)), "truncate", shown) }
        return file
    }

    private static func time(_ entry: TarEntry) -> timespec {
        timespec(tv_sec: Int(entry.modified.seconds), tv_nsec: Int(entry.modified.nanoseconds))
    }

    /// Resolves a path of the archive in the tree, without following its last component.
    private func locate(_ path: [UInt8], _ shown: String) throws -> RootedTree.Location {
        try tree.resolve(
            Array(Self.components(of: path).joined(separator: [UInt8(ascii: "/")])), followsLast: false, shown: shown)
    }

    /// Splits a path of the archive; `..` stops at its root.
    private static func components(of path: [UInt8]) -> [[UInt8]] {
        var components: [[UInt8]] = []
        for component in path.split(separator: UInt8(ascii: "/")) where !component.elementsEqual(".".utf8) {
            if component.elementsEqual("..".utf8) {
                _ = components.popLast()
            } else {
                components.append(Array(component))
            }
        }
        return components
    }
}
