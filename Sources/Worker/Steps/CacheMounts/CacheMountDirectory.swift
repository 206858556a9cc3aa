internal import CLinux
internal import Files
internal import Glibc

/// One directory of a cache mount.
package struct CacheMountDirectory: Sendable, Hashable {
    /// The note is an attribute of the directory: it changes in one go and goes with the directory.
    private static let attribute = UserNamespace.notePrefix + "mount"
    private static let noteBytesMax = 2_048

    let root: String
    /// The key of its mount, a dash and a number.
    package let name: String

    package var path: String { "\(root)/\(name)" }
    /// The key of its mount, as in `CacheMountUse`.
    package var key: String { String(name.prefix { $0 != "-" }) }

    /// Whether it exists, as a directory.
    package var isThere: Bool {
        var status = stat()
        return lstat(path, &status) == 0 && status.st_mode & S_IFMT == S_IFDIR
    }

    /// The last note that was written; empty when there is none.
    package var note: [UInt8] {
        [UInt8](unsafeUninitializedCapacity: Self.noteBytesMax) { buffer, count in
            count = max(0, linux_lgetxattr(path, Self.attribute, buffer.baseAddress, Self.noteBytesMax))
        }
    }

    /// Writes a note of up to 2,048 bytes; if the disk refuses, the directory has no note rather than an old one.
    package func write(note: [UInt8]) {
        guard note.withUnsafeBytes({ linux_lsetxattr(path, Self.attribute, $0.baseAddress, $0.count) }) != 0 else {
            return
        }
        _ = linux_lremovexattr(path, Self.attribute)
    }

    /// Lets `change` modify the directory, with an empty staging directory on the same file system.
    ///
    /// A directory that does not exist is made aside, and appears only if `change` succeeds.
    package func update<Value>(_ change: (_ path: String, _ staging: String) throws -> Value) throws -> Value {
        let aside = "\(root)/\(CacheMounts.unfinishedPrefix)next-\(name)"
        FileTree.remove(aside)
        defer { FileTree.remove(aside) }
        let (new, staging) = (aside + "/new", aside + "/staging")
        for directory in [aside, new, staging] where mkdir(directory, 0o755) != 0 {
            throw SystemError("mkdir", directory, code: errno)
        }
        guard !isThere else { return try change(path, staging) }
        let value = try change(new, staging)
        guard rename(new, path) == 0 else { throw SystemError("rename", new, code: errno) }
        return value
    }

    /// Removes it, whole or not at all; no step may use it meanwhile.
    func remove() throws {
        let old = "\(root)/\(CacheMounts.unfinishedPrefix)last-\(name)"
        FileTree.remove(old)
        guard rename(path, old) == 0 || errno == ENOENT else { throw SystemError("rename", path, code: errno) }
        FileTree.remove(old)
    }
}
