internal import Glibc

/// How much of a disk a tree takes.
///
/// A file that has names in other trees too counts by the share of its names that are in this one, so that the shares of all
/// trees make up what the disk has lost. What file systems share between files of different inodes counts for each of them.
package struct TreeDiskUsage: Sendable, Hashable {
    private static let attribute = UserNamespace.attributePrefix + "bytes"
    /// The unit of `st_blocks` (stat(3type)).
    private static let blockBytes: Int64 = 512

    package private(set) var bytes: Int64 = 0
    /// Whether some of its files have other names elsewhere: then the share changes with other trees.
    package private(set) var isShared = false

    /// Measures the tree or file at `path`; what vanishes meanwhile does not count.
    package init(of path: String) {
        // Names within the tree, of files that have several.
        var links: [UInt64: (names: Int64, count: Int64, bytes: Int64)] = [:]
        var pending = [path]
        while let next = pending.popLast() {
            guard let status = stat.of(next) else { continue }
            let size = Int64(status.st_blocks) * Self.blockBytes
            if status.st_mode & S_IFMT == S_IFDIR {
                bytes += size
                pending += (DirectoryListing.names(next) ?? []).map { "\(next)/\($0)" }
            } else if status.st_nlink > 1 {
                links[UInt64(status.st_ino), default: (0, Int64(status.st_nlink), size)].names += 1
            } else {
                bytes += size
            }
        }
        for link in links.values {
            // One that was made meanwhile: no share is more than the whole.
            bytes += link.names >= link.count ? link.bytes : link.bytes / link.count * link.names
            if link.names < link.count { isShared = true }
        }
    }

    // MARK: Trees that do not change

    /// The bytes of a tree that does not change until somebody calls `forget`.
    ///
    /// It is read only once unless it shares files with others.
    package static func cachedBytes(_ path: String) -> Int64 {
        let stored = try? ExtendedAttributes.value(of: attribute, at: path, shown: path)
        if let bytes = Int64(String(decoding: stored ?? [], as: UTF8.self)) { return bytes }
        let share = TreeDiskUsage(of: path)
        if !share.isShared {
            try? ExtendedAttributes.set(attribute, to: Array("\(share.bytes)".utf8), at: path, shown: path)
        }
        return share.bytes
    }

    /// Forgets what was noted of a tree, because it has changed or files of it have names in others now.
    package static func invalidate(_ path: String) { try? ExtendedAttributes.remove(attribute, at: path, shown: path) }
}
