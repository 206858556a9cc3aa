internal import ContentStore
internal import Files
internal import Glibc

/// Files and directories of a store: a call that fails throws what that means to the store.
extension FileDescriptor {
    /// Opens a file of ours, at a path in which no step can have put a link.
    static func file(_ path: String, _ flags: Int32, mode: mode_t = 0) throws(SnapshotError) -> FileDescriptor {
        do throws(SystemError) { return try open(path, flags, mode: mode) } catch { throw SnapshotError(error) }
    }

    /// Opens a directory of ours.
    static func directory(_ path: String) throws(SnapshotError) -> FileDescriptor {
        try file(path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW)
    }

    /// Opens a directory below this one; no link is followed, and `..` does not lead out.
    ///
    /// An empty path is this directory.
    func directory(beneath path: some Collection<UInt8>) throws(SnapshotError) -> FileDescriptor {
        try file(beneath: path, O_RDONLY | O_DIRECTORY)
    }

    /// Opens what is at `path` below this directory; no link is followed, and `..` does not lead out.
    func file(
        beneath path: some Collection<UInt8>, _ flags: Int32, mode: mode_t = 0
    ) throws(SnapshotError) -> FileDescriptor {
        let opened = withCPath(path) { text in
            Result { () throws(SystemError) in
                if path.isEmpty { return try open(beneath: ".", flags, mode: mode, shown: "/") }
                return try open(beneath: text, flags, mode: mode, shown: display(path))
            }
        }
        do throws(SystemError) { return try opened.get() } catch { throw SnapshotError(error) }
    }

    /// A path for the calls that take no descriptor; its last component is not followed by `l...` calls.
    func procPath(_ name: some Collection<UInt8>) -> [UInt8] { Array("\(procPath)/".utf8) + [UInt8](name) }

    func sync(_ path: String, _ disk: DiskCalls) throws(SnapshotError) {
        guard disk.sync(number) == 0 else { throw .last("fsync", path) }
    }

    /// Writes all of `bytes` at the cursor.
    func write(_ bytes: UnsafeRawBufferPointer, _ path: @autoclosure () -> String) throws(SnapshotError) {
        do throws(SystemError) { try writeAll(bytes, name: path()) } catch { throw SnapshotError(error) }
    }

    /// Reads up to `buffer.count` bytes at `offset`; 0 at the end.
    func read(
        into buffer: UnsafeMutableRawBufferPointer, at offset: Int64, _ path: @autoclosure () -> String
    ) throws(SnapshotError) -> Int {
        do throws(SystemError) { return try read(into: buffer, at: offset, name: path()) } catch {
            throw SnapshotError(error)
        }
    }

    /// The raw names in this directory, in byte order, without `.` and `..`.
    func names(_ path: @autoclosure () -> String) throws(SnapshotError) -> [[UInt8]] {
        do throws(SystemError) { return try DirectoryListing.names(rewinding: self, shown: path()) } catch {
            throw SnapshotError(error)
        }
    }
}

/// Makes a directory of ours; one that is there is fine.
func makeDirectory(_ path: String, mode: mode_t = 0o700) throws(SnapshotError) {
    guard mkdir(path, mode) == 0 || errno == EEXIST else { throw .last("mkdir", path) }
}

/// Makes the names in a directory durable.
func syncDirectory(_ path: String, _ disk: DiskCalls) throws(SnapshotError) {
    try FileDescriptor.directory(path).sync(path, disk)
}
