internal import Files
internal import Glibc

/// A name in an open directory, which is how system calls reach a path of a layer without following symbolic links.
struct DirectoryEntry {
    let directory: FileDescriptor
    /// Empty for the directory itself.
    let name: ArraySlice<UInt8>
    /// The path in the layer, for messages.
    let path: [UInt8]

    /// A `/proc` path for system calls without an `at` variant; it is valid only while the directory is open.
    ///
    /// `l...` calls do not follow its last component.
    var procPath: [UInt8] { Array("\(directory.procPath)/".utf8) + (name.isEmpty ? [UInt8(ascii: ".")] : name) }

    /// Makes the system call `call`; `body` returns a negative value and sets `errno` if it fails.
    @discardableResult
    func perform(
        _ call: String, _ body: (_ directory: Int32, _ name: UnsafePointer<CChar>) -> Int32
    ) throws(SnapshotError) -> Int32 {
        let (result, code) = withCPath(name) { (body(directory.number, $0), errno) }
        guard result >= 0 else { throw .failed(call, display(path), code: code) }
        return result
    }

    /// Returns the status of the entry itself, even if it is a symbolic link.
    func status() throws(SnapshotError) -> stat {
        var status = stat()
        try perform("fstatat") { fstatat($0, $1, &status, AT_SYMLINK_NOFOLLOW) }
        return status
    }
}

/// Finds entries below a root, and keeps the last parent directory open because consecutive entries share it.
struct EntryFinder {
    let root: FileDescriptor
    private var parent: (path: ArraySlice<UInt8>, directory: FileDescriptor)

    init(_ root: FileDescriptor) {
        self.root = root
        parent = ([], root)
    }

    mutating func entry(at path: [UInt8]) throws(SnapshotError) -> DirectoryEntry {
        let (parentPath, name) = split(path)
        if parent.path != parentPath { parent = (parentPath, try root.directory(beneath: parentPath)) }
        return DirectoryEntry(directory: parent.directory, name: name, path: path)
    }
}
