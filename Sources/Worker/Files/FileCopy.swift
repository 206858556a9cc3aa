internal import Files
internal import Glibc

/// Copies the contents of a regular file, as a reflink if possible and otherwise without its holes.
///
/// Hard links are never used: steps can see the link count, and programs such as gzip reject a file with two links.
enum FileCopy {
    /// An entry of an open directory.
    struct DirectoryEntry {
        let directory: FileDescriptor
        let name: [CChar]
        /// The path from the tree's root, without a leading slash.
        let path: [UInt8]

        /// The entry at a resolved location.
        init(_ location: RootedTree.Location, in tree: RootedTree) throws(SystemError) {
            (directory, name) = try tree.openParent(of: location)
            path = Array(location.components.joined(separator: [UInt8(ascii: "/")]))
        }

        /// The entry `name` of `parent`, which is open as `directory`.
        init(_ name: [UInt8], in directory: FileDescriptor, of parent: DirectoryEntry) {
            self.directory = directory
            self.name = name.cString
            path = parent.path.isEmpty ? name : parent.path + [UInt8(ascii: "/")] + name
        }

        /// The path for error messages.
        var shown: String { "/" + String(decoding: path, as: UTF8.self) }

        var status: stat? { directory.status(of: name) }
    }

    /// Files up to this size are copied with one read and write, which costs no more than seeking holes or cloning.
    private static let smallBytes = 32 << 10

    /// Creates `target` with mode 0600, copies the contents, and returns both open files; `status` is the source's.
    static func make(
        of source: DirectoryEntry, _ status: stat, at target: DirectoryEntry
    ) throws(SystemError) -> (source: FileDescriptor, target: FileDescriptor) {
        let writer = try target.directory.open(
            entry: target.name, O_WRONLY | O_CREAT | O_EXCL, mode: 0o600, shown: target.shown)
        let reader = try source.directory.open(entry: source.name, O_RDONLY | O_NOFOLLOW, shown: source.shown)
        if status.st_size > smallBytes {
            try reader.copy(to: writer, size: Int64(status.st_size), name: target.shown)
        } else if status.st_size > 0 {
            try reader.copyBuffered(0..<Int64(status.st_size), to: writer, name: target.shown)
        }
        return (reader, writer)
    }
}
