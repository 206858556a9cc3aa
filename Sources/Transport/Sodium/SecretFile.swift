internal import Files
internal import Glibc

/// Reads and writes files that hold secrets, atomically and with mode 0600.
package enum SecretFile {
    /// Reads a file of at most `bytesMax` bytes that only its owner may read.
    package static func read(_ path: String, bytesMax: Int) throws(SodiumError) -> [UInt8] {
        let file: FileDescriptor = try open(path, O_RDONLY)
        guard let status = file.status else { throw failure("fstat", path) }
        let mode = status.st_mode & 0o7777
        guard mode & 0o077 == 0 else { throw .permissions(path: path, mode: mode) }
        guard status.st_size <= bytesMax else {
            throw .malformed(
                what: "\(status.st_size) bytes long", place: path, remedy: "the maximum is \(bytesMax) bytes")
        }
        let content: [UInt8]?
        do { content = try file.readAll(bytesMax: bytesMax, name: path) } catch {
            throw failure("read", path, code: error.code)
        }
        guard let content else {
            throw .malformed(what: "too long", place: path, remedy: "the maximum is \(bytesMax) bytes")
        }
        return content
    }

    /// Writes `content` with mode 0600, durably, through a temporary file beside it and a rename.
    package static func write(_ content: [UInt8], to path: String) throws(SodiumError) {
        let temporary = path + ".new"
        unlink(temporary)
        let file: FileDescriptor = try open(temporary, O_WRONLY | O_CREAT | O_EXCL)
        defer { withExtendedLifetime(file) {} }
        do throws(SystemError) {
            try file.writeAll(content, name: temporary)
            try SystemError.check(fsync(file.number), "fsync")
        } catch {
            unlink(temporary)
            throw failure("write", temporary, code: error.code)
        }
        guard rename(temporary, path) == 0 else { throw failure("rename", path) }
        try syncParent(of: path)
    }

    /// Writes `content` like `write`, unless a file is at `path` or appears there meanwhile.
    static func create(_ content: [UInt8], at path: String) throws(SodiumError) {
        let own = "\(path).\(RandomBytes.seed())"
        try write(content, to: own)
        defer { unlink(own) }
        guard link(own, path) == 0 || errno == EEXIST else { throw failure("link", path) }
    }

    /// Opens a path; a file that this creates gets mode 0600.
    private static func open(_ path: String, _ flags: Int32) throws(SodiumError) -> FileDescriptor {
        do { return try FileDescriptor.open(path, flags, mode: 0o600) } catch {
            throw failure("open", path, code: error.code)
        }
    }

    private static func syncParent(of path: String) throws(SodiumError) {
        let parent: String
        if let slash = path.lastIndex(of: "/") {
            parent = slash == path.startIndex ? "/" : String(path[..<slash])
        } else {
            parent = "."
        }
        let directory: FileDescriptor = try open(parent, O_RDONLY | O_DIRECTORY)
        defer { withExtendedLifetime(directory) {} }
        guard fsync(directory.number) == 0 else { throw failure("fsync", parent) }
    }

    /// Whether anything is at `path`.
    package static func exists(_ path: String) -> Bool { access(path, F_OK) == 0 }

    private static func failure(_ call: String, _ path: String, code: Int32 = errno) -> SodiumError {
        .file(path: path, call: call, code: code, text: String(cString: strerror(code)))
    }
}
