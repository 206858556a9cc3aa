internal import Files
internal import Glibc

/// An open directory; every call names one entry in it and follows no symbolic link.
struct DirectoryHandle: Sendable {
    let directory: FileDescriptor
    /// Relative to the root; for messages.
    let path: String

    private init(_ directory: FileDescriptor, path: String) {
        self.directory = directory
        self.path = path
    }

    var descriptor: Int32 { directory.number }

    /// Opens the root of a tree; the root itself may be reached through symbolic links.
    static func openRoot(_ path: String) throws(FileSyncError) -> DirectoryHandle {
        do throws(SystemError) {
            return DirectoryHandle(try FileDescriptor.open(path, O_RDONLY | O_DIRECTORY), path: "")
        } catch {
            throw FileSyncError(error)
        }
    }

    /// Opens a directory below this one, through directories only.
    func openDirectory(_ relative: String) throws(FileSyncError) -> DirectoryHandle {
        let full = SyncPath.join(path, relative)
        let target = relative.isEmpty ? "." : relative
        return DirectoryHandle(try open(target, O_RDONLY | O_DIRECTORY, shown: full), path: full)
    }

    /// Opens a file below this directory for reading; a device or fifo does not block.
    func openFile(_ relative: String) throws(FileSyncError) -> OpenFile {
        let full = SyncPath.join(path, relative)
        return OpenFile(try open(relative, O_RDONLY | O_NONBLOCK | O_NOCTTY, shown: full), path: full)
    }

    /// Makes a new file that only its owner can use.
    func createFile(_ name: String) throws(FileSyncError) -> OpenFile {
        let full = SyncPath.join(path, name)
        return OpenFile(try open(name, O_WRONLY | O_CREAT | O_EXCL, mode: 0o600, shown: full), path: full)
    }

    private func open(
        _ relative: String, _ flags: Int32, mode: UInt32 = 0, shown: String
    ) throws(FileSyncError) -> FileDescriptor {
        do throws(SystemError) {
            return try directory.open(beneath: relative, flags | O_NOFOLLOW, mode: mode, shown: shown)
        } catch {
            throw FileSyncError(error)
        }
    }

    /// Metadata of an entry itself; nil when there is none.
    func stat(_ name: String) throws(FileSyncError) -> Glibc.stat? {
        var result = Glibc.stat()
        if fstatat(descriptor, name, &result, AT_SYMLINK_NOFOLLOW) == 0 { return result }
        guard errno == ENOENT else { throw .last("lstat", SyncPath.join(path, name)) }
        return nil
    }

    /// The names in the directory as bytes, sorted, without `.` and `..`.
    func names() throws(FileSyncError) -> [[UInt8]] {
        do throws(SystemError) { return try DirectoryListing.names(in: directory, shown: path) } catch {
            throw FileSyncError(error)
        }
    }

    func readLink(_ name: String) throws(FileSyncError) -> [UInt8] {
        do throws(SystemError) { return try directory.readLink(name, shown: SyncPath.join(path, name)) } catch {
            throw FileSyncError(error)
        }
    }

    /// A path to an entry that needs no resolution beyond this descriptor, for calls without an `at` form.
    func processPath(_ name: String) -> [CChar] { directory.procPath(of: Array(name.utf8CString)) }
}

extension OpenFile {
    /// Reads up to `count` bytes; the result is empty at end of file.
    func read(upTo count: Int) throws(FileSyncError) -> [UInt8] {
        var result = Result<Int, SystemError>.success(0)
        let bytes = [UInt8](unsafeUninitializedCapacity: count) { buffer, filled in
            let space = UnsafeMutableRawBufferPointer(start: buffer.baseAddress, count: count)
            result = Result { () throws(SystemError) in try read(into: space) }
            filled = (try? result.get()) ?? 0
        }
        if case .failure(let error) = result { throw FileSyncError(error) }
        return bytes
    }

    func write(_ bytes: UnsafeRawBufferPointer) throws(FileSyncError) {
        do throws(SystemError) { try descriptor.writeAll(bytes, name: path) } catch { throw FileSyncError(error) }
    }
}
