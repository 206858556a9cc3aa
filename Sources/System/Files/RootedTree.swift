internal import CLinux
package import Glibc

/// A directory that stands for `/`: no path, link or `..` in it leads out.
///
/// Paths are resolved by `openat2` with RESOLVE_IN_ROOT, or component by component where the tail may be missing.
package final class RootedTree: Sendable {
    /// Symbolic links followed in one resolution; Linux' own bound (path_resolution(7)).
    package static let linksMax = 40

    /// The root, open for its path only (`O_PATH`).
    package let directory: FileDescriptor
    package let path: String

    /// Opens the directory at `path`, a path of ours.
    package init(_ path: String) throws(SystemError) {
        self.path = path
        directory = try FileDescriptor.open(path, linux_o_path | O_DIRECTORY)
    }

    /// A path inside the tree without symbolic links, and how much of it is there.
    package struct Location: Hashable {
        /// Component names, raw bytes; empty is the root.
        package var components: [[UInt8]]
        /// Leading components that exist.
        package var existing: Int

        /// Names a location of which the first `existing` components are there.
        package init(components: [[UInt8]], existing: Int) {
            self.components = components
            self.existing = existing
        }

        package var exists: Bool { existing == components.count }
        package var text: String { "/" + components.map { String(decoding: $0, as: UTF8.self) }.joined(separator: "/") }
        /// Relative to the root, as `openat` takes it.
        package var relative: [CChar] { Self.relative(components) }

        /// Names as one path below the root; none is the root itself.
        package static func relative(_ components: some Collection<[UInt8]>) -> [CChar] {
            let bytes =
                components.isEmpty ? [UInt8(ascii: ".")] : Array(components.joined(separator: [UInt8(ascii: "/")]))
            return bytes.map { CChar(bitPattern: $0) } + [0]
        }

        /// The parent directory; the root is its own parent.
        package var parent: Location { Location(components: components.dropLast(), existing: 0) }

        /// The entry of that name below this directory.
        package func appending(_ name: [UInt8]) -> Location {
            Location(components: components + [name], existing: existing)
        }
    }

    /// Opens a path, following links inside the tree.
    package func open(_ path: String, _ flags: Int32, mode: UInt32 = 0) throws(SystemError) -> FileDescriptor {
        let result = linux_open_below(directory.number, path, flags, mode_t(mode), linux_resolve_in_root)
        return try FileDescriptor.checked(result, "open", path)
    }

    /// Opens a resolved location; a link that has appeared in it since is refused.
    package func open(_ location: Location, _ flags: Int32, mode: UInt32 = 0) throws(SystemError) -> FileDescriptor {
        let result = linux_open_below(
            directory.number, location.relative, flags, mode_t(mode), linux_resolve_in_root_no_links)
        return try FileDescriptor.checked(result, "open", location.text)
    }

    /// Resolves a path that need not exist.
    ///
    /// Links are followed, the last component's only if `followsLast`.
    package func resolve(_ path: String, followsLast: Bool = true) throws(SystemError) -> Location {
        try resolve(Array(path.utf8), followsLast: followsLast, shown: path)
    }

    /// Resolves a path that need not be UTF-8; `shown` is for messages.
    package func resolve(_ path: [UInt8], followsLast: Bool, shown: String) throws(SystemError) -> Location {
        var pending = Self.split(path).reversed() as [[UInt8]]
        var components: [[UInt8]] = []
        var existing = 0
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
                let target = try directory.readLink(location.relative, shown: location.text)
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

    /// Status of a location, not following a link; nil when it does not exist.
    package func status(_ location: Location) -> stat? { directory.status(of: location.relative) }

    private static func split(_ path: [UInt8]) -> [[UInt8]] {
        path.split(separator: UInt8(ascii: "/")).map(Array.init)
    }

    /// Makes a directory with its missing parents; what exists is left as it is.
    ///
    /// `time` is the modification time of what is made; nil is now.
    /// Gives what was made, outermost first.
    @discardableResult
    package func makeDirectories(
        _ path: String, mode: UInt32, owner: (uid: UInt32, gid: UInt32), time: timespec? = nil
    ) throws(SystemError) -> [Location] {
        let location = try resolve(path)
        guard !location.exists else {
            guard let status = status(location), status.st_mode & S_IFMT == S_IFDIR else {
                throw SystemError("mkdir", path, code: ENOTDIR)
            }
            return []
        }
        var made: [Location] = []
        for count in (location.existing + 1)...location.components.count {
            let part = Location(components: Array(location.components[..<count]), existing: count)
            let (parent, name) = try openParent(of: part)
            guard mkdirat(parent.number, name, mode_t(mode)) == 0 else {
                throw SystemError("mkdir", part.text, code: errno)
            }
            try Self.setMetadata(parent, name, owner: owner, mode: mode, time: nil, shown: part.text)
            made.append(part)
        }
        if let time { try setTimes(of: made, to: time) }
        return made
    }

    /// Sets modification times, the innermost first: call when nothing more is made in the directories.
    package func setTimes(of locations: [Location], to time: timespec) throws(SystemError) {
        for location in locations.reversed() {
            let (parent, name) = try openParent(of: location)
            try Self.setMetadata(parent, name, owner: nil, mode: nil, time: time, shown: location.text)
        }
    }

    /// The open parent directory of a location, and the name in it; the root itself is `.` in the root.
    package func openParent(of location: Location) throws(SystemError) -> (directory: FileDescriptor, name: [CChar]) {
        let parent = location.parent
        do throws(SystemError) {
            let directory = try open(parent, O_RDONLY | O_DIRECTORY)
            return (directory, Location.relative(location.components.suffix(1)))
        } catch {
            throw error.code == ENOENT ? SystemError("lstat", parent.text, code: ENOENT) : error
        }
    }

    /// Sets owner, mode, extended attributes and time, in the order in which each stays.
    ///
    /// A change of owner clears set-uid bits and `security.capability` (chown(2), capabilities(7)), so it comes first;
    /// every write touches the time, so that comes last. A nil owner, mode or time stays. Attributes that the file system
    /// does not know are left out.
    package static func setMetadata(
        _ directory: FileDescriptor, _ name: [CChar], owner: (uid: UInt32, gid: UInt32)?, mode: UInt32?,
        attributes: [(name: String, value: [UInt8])] = [], time: timespec?, shown: String
    ) throws(SystemError) {
        if let owner, fchownat(directory.number, name, owner.uid, owner.gid, AT_SYMLINK_NOFOLLOW) != 0 {
            throw SystemError("chown", shown, code: errno)
        }
        if let mode, fchmodat(directory.number, name, mode_t(mode & 0o7777), 0) != 0 {
            throw SystemError("chmod", shown, code: errno)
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
