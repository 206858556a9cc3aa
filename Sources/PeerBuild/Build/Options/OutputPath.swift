internal import Files
internal import Glibc

/// Checks and writes output paths on the client.
///
/// They are checked before the build starts. Otherwise an unwritable path would be noticed only at its end.
enum OutputPath {
    /// Rejects a file that cannot be written.
    ///
    /// With `createsParents`, its directory does not have to exist yet.
    static func checkFile(_ path: String, flag: String, createsParents: Bool = false) throws(CommandError) {
        if let isDirectory = isDirectory(path) {
            guard !isDirectory else { throw writeError(path, flag, EISDIR) }
            guard access(path, W_OK) == 0 else { throw writeError(path, flag, errno) }
            return
        }
        if createsParents { return try checkDirectory(path, flag: flag) }
        let directory = parent(of: path)
        guard let isDirectory = isDirectory(directory) else {
            throw writeError(path, flag, errno, "directory \(directory)")
        }
        guard isDirectory else { throw writeError(path, flag, ENOTDIR, directory) }
        guard access(directory, W_OK | X_OK) == 0 else { throw writeError(path, flag, errno, "directory \(directory)") }
    }

    /// Rejects a path that is not a writable directory and cannot be created as one.
    static func checkDirectory(_ path: String, flag: String) throws(CommandError) {
        var existing = path
        while isDirectory(existing) == nil, errno == ENOENT, existing != "/", existing != "." {
            existing = parent(of: existing)
        }
        guard isDirectory(existing) == true else { throw writeError(path, flag, ENOTDIR, existing) }
        guard access(existing, W_OK | X_OK) == 0 else { throw writeError(path, flag, errno, "directory \(existing)") }
    }

    static func write(_ bytes: some Collection<UInt8>, to path: String, flag: String) throws(CommandError) {
        do throws(SystemError) {
            try FileDescriptor.open(path, O_WRONLY | O_CREAT | O_TRUNC, mode: 0o666).writeAll(bytes, name: path)
        } catch {
            throw writeError(path, flag, error.code)
        }
    }

    /// Returns whether the path is a directory, following symlinks.
    ///
    /// Returns nil with `errno` set if it does not exist.
    private static func isDirectory(_ path: String) -> Bool? { stat.of(path, followingLinks: true)?.isDirectory }

    private static func parent(of path: String) -> String {
        var trimmed = path[...]
        while trimmed.count > 1, trimmed.last == "/" { trimmed = trimmed.dropLast() }
        guard let slash = trimmed.lastIndex(of: "/") else { return "." }
        return slash == trimmed.startIndex ? "/" : String(trimmed[..<slash])
    }

    private static func writeError(
        _ path: String, _ flag: String, _ code: Int32, _ place: String? = nil
    ) -> CommandError {
        let reason = String(cString: strerror(code))
        return CommandError("\(flag) \(path): cannot be written: \(place.map { "\($0): " } ?? "")\(reason)")
    }
}
