internal import Files
internal import Glibc

/// One directory of a cache mount.
package struct CacheMountDirectory: Sendable, Hashable {
    /// The note is stored in an extended attribute, so it is replaced atomically and removed with the directory.
    private static let attribute = UserNamespace.attributePrefix + "mount"
    private static let noteBytesMax = 2_048

    let root: String
    /// The name, in the form `KEY-NUMBER`.
    package let name: String

    package var path: String { "\(root)/\(name)" }
    /// The key of its mount, as in `CacheMountUse`.
    package var key: String { String(name.prefix { $0 != "-" }) }

    /// Whether the directory exists.
    package var exists: Bool { stat.of(path)?.isDirectory == true }

    /// The synchronizer's metadata for the directory; empty if none was written.
    package var note: [UInt8] {
        let note = (try? ExtendedAttributes.value(of: Self.attribute, at: path, shown: path)) ?? []
        return note.count <= Self.noteBytesMax ? note : []
    }

    /// Stores up to 2,048 bytes of metadata; if that fails, the outdated metadata is removed.
    package func write(note: [UInt8]) {
        do { try ExtendedAttributes.set(Self.attribute, to: note, at: path, shown: path) } catch {
            try? ExtendedAttributes.remove(Self.attribute, at: path, shown: path)
        }
    }

    /// Lets `change` modify the directory, with an empty staging directory on the same file system.
    ///
    /// A missing directory is built under a temporary name and appears only if `change` succeeds.
    package func update<Value>(_ change: (_ path: String, _ staging: String) throws -> Value) throws -> Value {
        let aside = "\(root)/\(CacheMounts.unfinishedPrefix)next-\(name)"
        FileTree.remove(aside)
        defer { FileTree.remove(aside) }
        let (new, staging) = (aside + "/new", aside + "/staging")
        for directory in [aside, new, staging] where mkdir(directory, 0o755) != 0 {
            throw SystemError("mkdir", directory, code: errno)
        }
        guard !exists else { return try change(path, staging) }
        let value = try change(new, staging)
        try SystemError.check(rename(new, path), "rename", new)
        return value
    }

    /// Removes the directory atomically; no step may be using it.
    func remove() throws {
        let old = "\(root)/\(CacheMounts.unfinishedPrefix)last-\(name)"
        FileTree.remove(old)
        guard rename(path, old) == 0 || errno == ENOENT else { throw SystemError("rename", path, code: errno) }
        FileTree.remove(old)
    }
}
