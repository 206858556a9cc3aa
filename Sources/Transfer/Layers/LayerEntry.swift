/// One entry of a layer: its path, its type and all metadata that affects equality.
package struct LayerEntry: Sendable, Hashable {
    /// The relative path as raw bytes, which need not be UTF-8; empty for the layer's root directory.
    package var path: [UInt8]
    /// Permission bits with setuid, setgid and sticky: 0...0o7777.
    ///
    /// Always 0o777 for symbolic links, 0 for whiteouts.
    package var mode: UInt16
    package var uid: UInt32
    package var gid: UInt32
    package var modified: FileTime
    /// The extended attributes, sorted by unique name and without those of overlayfs.
    package var attributes: [ExtendedAttribute]
    package var kind: Kind

    package enum Kind: Sendable, Hashable {
        /// An opaque directory hides everything that lower layers have in it.
        case directory(isOpaque: Bool)
        /// A regular file of `size` bytes.
        case file(size: Int64, content: ChunkedContent)
        /// A hard link to the earlier entry at `target` in this layer, with its metadata; see `canHaveHardLinks`.
        case hardlink(target: [UInt8])
        case symlink(target: [UInt8])
        case characterDevice(major: UInt32, minor: UInt32)
        case blockDevice(major: UInt32, minor: UInt32)
        case fifo
        /// Deletes the path from lower layers.
        case whiteout

        /// The size of a regular file without its holes; 0 for other types.
        package var dataBytes: Int64 {
            guard case .file(let size, let content) = self else { return 0 }
            return content.pieces.reduce(size) { $1.digest == nil ? $0 - $1.length : $0 }
        }
    }

    package init(
        path: [UInt8], mode: UInt16, uid: UInt32 = 0, gid: UInt32 = 0, modified: FileTime = FileTime(),
        attributes: [ExtendedAttribute] = [], kind: Kind
    ) {
        self.path = path
        self.mode = mode
        self.uid = uid
        self.gid = gid
        self.modified = modified
        self.attributes = attributes
        self.kind = kind
    }

    /// Creates a whiteout for `path`.
    package static func whiteout(_ path: [UInt8]) -> LayerEntry { LayerEntry(path: path, mode: 0, kind: .whiteout) }

    package var isDirectory: Bool {
        if case .directory = kind { true } else { false }
    }

    package var isWhiteout: Bool { kind == .whiteout }

    /// The path of the file that a hard link names; nil for other entries.
    package var linkTarget: [UInt8]? {
        if case .hardlink(let target) = kind { target } else { nil }
    }

    /// The path of the directory that contains `path`; empty for the root and its children.
    package static func parent(of path: [UInt8]) -> [UInt8] {
        Array(path[..<(path.lastIndex(of: UInt8(ascii: "/")) ?? 0)])
    }

    /// Returns the path of `name` in a directory, whose own path is empty for the root.
    package static func path(of name: [UInt8], in directory: [UInt8]) -> [UInt8] {
        directory.isEmpty ? name : directory + [UInt8(ascii: "/")] + name
    }

    /// Returns the same entry at another path.
    package func at(_ path: [UInt8]) -> LayerEntry {
        var copy = self
        copy.path = path
        return copy
    }

    /// Whether the entry can be a hard link's target: a regular file, symbolic link, device or FIFO.
    package var canHaveHardLinks: Bool { !isDirectory && !isWhiteout && linkTarget == nil }

    /// The path for messages, with invalid UTF-8 replaced.
    package var displayPath: String { "/" + String(decoding: path, as: UTF8.self) }
}

/// A file timestamp: seconds since 1970, possibly negative, and nanoseconds in 0..<1,000,000,000.
package struct FileTime: Sendable, Hashable, Comparable {
    package var seconds: Int64
    package var nanoseconds: UInt32

    package init(seconds: Int64 = 0, nanoseconds: UInt32 = 0) {
        self.seconds = seconds
        self.nanoseconds = nanoseconds
    }

    /// Nanoseconds since 1970, clamped to the years 1677 to 2262.
    package var nanosecondsSince1970: Int64 { Int64(clamping: Int128(seconds) * 1_000_000_000 + Int128(nanoseconds)) }

    package static func < (left: FileTime, right: FileTime) -> Bool {
        (left.seconds, left.nanoseconds) < (right.seconds, right.nanoseconds)
    }
}

/// One extended attribute.
///
/// The name includes its namespace, as in `user.x` or `security.capability`.
package struct ExtendedAttribute: Sendable, Hashable, Comparable {
    package var name: [UInt8]
    package var value: [UInt8]

    package init(name: [UInt8], value: [UInt8]) {
        self.name = name
        self.value = value
    }

    package static func < (left: ExtendedAttribute, right: ExtendedAttribute) -> Bool {
        left.name.lexicographicallyPrecedes(right.name)
    }
}

extension [LayerEntry] {
    /// Sorts the entries by path, and turns the later files of an inode into hard links to its first.
    ///
    /// `inodes` has a value for the path of each file that may have hard links.
    package mutating func linkFiles<Inode: Hashable>(by inodes: [[UInt8]: Inode]) {
        sort { $0.path.lexicographicallyPrecedes($1.path) }
        var firstPaths: [Inode: [UInt8]] = [:]
        for index in indices where !inodes.isEmpty {
            guard let inode = inodes[self[index].path] else { continue }
            if let first = firstPaths[inode] {
                self[index].kind = .hardlink(target: first)
            } else {
                firstPaths[inode] = self[index].path
            }
        }
    }
}

extension LayerEntry {
    /// The entry with its time clamped to `latest`, in Unix seconds, and with all attributes or only its capabilities.
    package func archived(latest: Int64?, allAttributes: Bool) -> LayerEntry {
        var entry: LayerEntry = self
        if let latest, !isWhiteout { entry.modified = min(modified, FileTime(seconds: latest)) }
        if !allAttributes { entry.attributes.removeAll { !$0.name.elementsEqual("security.capability".utf8) } }
        return entry
    }
}
