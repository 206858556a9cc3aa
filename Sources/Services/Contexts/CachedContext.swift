internal import Files
internal import Glibc
internal import OCI

/// The directory of a cached build context, with the layer against which its files are verified.
///
/// A client does not resend a file whose metadata is unchanged. Without the digests in that layer's manifest, a corrupt
/// file would be hashed again and taken for the client's.
struct CachedContext {
    private static let attribute = UserNamespace.attributePrefix + "layer"

    let path: String

    /// The layer that the directory was last imported as, or copied from; it survives a restart.
    var baseline: Digest? {
        let value = try? ExtendedAttributes.value(of: Self.attribute, at: path, shown: path)
        return value.flatMap { Digest(bytes: $0) }
    }

    func setBaseline(_ layer: Digest) throws {
        try ExtendedAttributes.setIfSupported(Self.attribute, to: layer.bytes, at: path, shown: path)
    }

    /// Deletes all files and the baseline, so that the client sends everything.
    func clear() throws {
        if let failure = FileTree.remove(path) { throw failure }
        guard mkdir(path, 0o755) == 0 else { throw SystemError("mkdir", path, code: errno) }
    }

    /// Deletes files, so that the client sends them again.
    func remove(_ files: [[UInt8]]) throws {
        let root = try FileDescriptor.open(path, O_RDONLY | O_DIRECTORY)
        for file in files {
            let shown = path + "/" + String(decoding: file, as: UTF8.self)
            let names = file.split(separator: UInt8(ascii: "/")).map { Array($0) }
            do throws(SystemError) {
                let parent = try root.open(
                    beneath: RootedTree.Location.relative(names.dropLast()), O_RDONLY | O_DIRECTORY, shown: shown)
                defer { withExtendedLifetime(parent) {} }
                let name = RootedTree.Location.relative(names.suffix(1))
                try SystemError.check(unlinkat(parent.number, name, 0), "unlinkat", shown)
            } catch {
                // A repeated sync may have removed it, or replaced a parent with a symbolic link.
                guard [ENOENT, ENOTDIR, ELOOP].contains(error.code) else { throw error }
            }
        }
    }
}

/// Copies a directory tree with hard links.
enum HardLinkTree {
    /// Hard-links everything below `source`, except directories, into the empty `directory`.
    ///
    /// This is safe only if files are replaced and never written in place. New directories have mode 0700. Files that
    /// cannot be linked, for example at the file system's link limit, are skipped.
    static func make(of source: String, in directory: String) {
        var pending = [""]
        while let path = pending.popLast() {
            for name in DirectoryListing.names(source + path) ?? [] {
                let child = path + "/" + name
                var status = stat()
                guard lstat(source + child, &status) == 0 else { continue }
                if status.st_mode & S_IFMT != S_IFDIR {
                    // For a symbolic link, this links the link itself.
                    _ = link(source + child, directory + child)
                } else if mkdir(directory + child, 0o700) == 0 {
                    pending.append(child)
                }
            }
        }
    }
}
