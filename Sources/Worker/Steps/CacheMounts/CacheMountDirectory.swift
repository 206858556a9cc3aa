package import Files
internal import Glibc

/// One directory of a cache mount.
package struct CacheMountDirectory: Sendable, Hashable {
    /// The note is stored in an extended attribute, so it is replaced atomically and removed with the directory.
    private static let attribute = UserNamespace.attributePrefix + "mount"
    private static let noteBytesMax = 2_048

    let root: String
    /// The name, in the form `KEY-NUMBER`.
    package let name: String
    /// Whether the node's attributes are on a separate file, because steps could write those of the directory.
    let hasStateFile: Bool

    /// The usage and the scope of the directory.
    package var metadata: PersistentDirectory {
        PersistentDirectory(path: path, attributesPath: hasStateFile ? statePath : path)
    }

    private var statePath: String { "\(root)/\(CacheMounts.statePrefix)\(name)" }

    package var path: String { "\(root)/\(name)" }
    /// The key of its mount, as in `CacheMountUse`.
    package var key: String { String(name.prefix { $0 != "-" }) }

    /// Whether the directory exists.
    package var exists: Bool { stat.of(path)?.isDirectory == true }

    /// The synchronizer's metadata for the directory; empty if none was written.
    package var note: [UInt8] {
        let note = (try? ExtendedAttributes.value(of: Self.attribute, at: metadata.attributesPath, shown: path)) ?? []
        return note.count <= Self.noteBytesMax ? note : []
    }

    /// Stores up to 2,048 bytes of metadata; if that fails, the outdated metadata is removed.
    package func write(note: [UInt8]) {
        do { try ExtendedAttributes.set(Self.attribute, to: note, at: metadata.attributesPath, shown: path) } catch {
            try? ExtendedAttributes.remove(Self.attribute, at: metadata.attributesPath, shown: path)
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
        try create(from: new)
        return value
    }

    /// Creates the missing directory by renaming another one.
    func create(from unfinished: String) throws(SystemError) {
        removeStateFile()
        if hasStateFile { try RunDirectory.write([], to: statePath) }
        try SystemError.check(rename(unfinished, path), "rename", unfinished)
    }

    /// Gives a directory of an earlier version its state file.
    func addMissingStateFile() {
        guard hasStateFile, stat.of(statePath) == nil else { return }
        try? RunDirectory.write([], to: statePath)
        for name in (try? ExtendedAttributes.names(at: path, shown: path)) ?? []
        where String(nulTerminated: name).hasPrefix(UserNamespace.attributePrefix) {
            guard let value = try? ExtendedAttributes.value(of: name, at: path, shown: path) else { continue }
            try? ExtendedAttributes.set(name, to: value, at: statePath, shown: statePath)
        }
    }

    func removeStateFile() { if hasStateFile { unlink(statePath) } }

    /// Removes the directory atomically; no step may be using it.
    func remove() throws {
        let old = "\(root)/\(CacheMounts.unfinishedPrefix)last-\(name)"
        FileTree.remove(old)
        guard rename(path, old) == 0 || errno == ENOENT else { throw SystemError("rename", path, code: errno) }
        removeStateFile()
        FileTree.remove(old)
    }
}
