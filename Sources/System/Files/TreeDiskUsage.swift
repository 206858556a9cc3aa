internal import Glibc

/// The disk space that a directory tree uses.
///
/// A file with hard links in other trees counts in proportion to its links in this tree, so the usage of all trees adds
/// up to the space used. Extents shared by reflinks count for every file.
package struct TreeDiskUsage: Sendable, Hashable {
    private static let attribute = UserNamespace.attributePrefix + "bytes"
    /// The unit of `st_blocks` (stat(3type)).
    private static let blockBytes: Int64 = 512

    package private(set) var bytes: Int64 = 0
    package private(set) var inodes: Int64 = 0
    /// Whether some files have hard links outside the tree, so that the usage depends on other trees.
    package private(set) var isShared = false

    /// Measures the tree or file at `path`, skipping entries that disappear during the scan.
    package init(of path: String) {
        // For each inode with several links: its links in this tree, its link count and its size.
        var links: [UInt64: (names: Int64, count: Int64, bytes: Int64)] = [:]
        func count(_ status: stat) {
            let size = Int64(status.st_blocks) * Self.blockBytes
            if !status.isDirectory, status.st_nlink > 1 {
                links[UInt64(status.st_ino), default: (0, Int64(status.st_nlink), size)].names += 1
            } else {
                bytes += size
                inodes += 1
            }
        }
        guard let top = stat.of(path) else { return }
        count(top)
        if top.isDirectory { FileTree.walk(path) { _, _, status in count(status) } }
        inodes += Int64(links.count)
        for link in links.values {
            // Links may be created during the scan; a file never counts more than its size.
            bytes += link.names >= link.count ? link.bytes : link.bytes / link.count * link.names
            if link.names < link.count { isShared = true }
        }
    }

    private init(bytes: Int64, inodes: Int64) {
        self.bytes = bytes
        self.inodes = inodes
    }

    /// Adds or subtracts the usage of files; neither figure falls below zero.
    package mutating func add(bytes: Int64, inodes: Int64) {
        self.bytes = max(0, self.bytes + bytes)
        self.inodes = max(0, self.inodes + inodes)
    }

    // MARK: Cached usage

    /// Returns the usage of a tree that does not change until `invalidate` is called.
    ///
    /// The result is cached in an extended attribute of the tree or of `holder`, unless the tree shares files with others.
    package static func cached(_ path: String, storedAt holder: String? = nil) -> TreeDiskUsage {
        let holder = holder ?? path
        let stored = try? ExtendedAttributes.value(of: attribute, at: holder, shown: path)
        let numbers = String(decoding: stored ?? [], as: UTF8.self).split(separator: " ").compactMap { Int64($0) }
        if numbers.count == 2 { return TreeDiskUsage(bytes: numbers[0], inodes: numbers[1]) }
        let share = TreeDiskUsage(of: path)
        if !share.isShared {
            try? ExtendedAttributes.set(
                attribute, to: Array("\(share.bytes) \(share.inodes)".utf8), at: holder, shown: path)
        }
        return share
    }

    /// Drops the cached usage, after the tree has changed or its files have been linked into another tree.
    package static func invalidate(_ path: String) { try? ExtendedAttributes.remove(attribute, at: path, shown: path) }
}
