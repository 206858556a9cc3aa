internal import CLinux
package import Glibc

/// Owns a file descriptor and closes it on deinitialization.
package final class FileDescriptor: Sendable {
    private static let textBytesMax = 16 << 20

    package let number: Int32

    package init(_ number: Int32) { self.number = number }

    deinit { close(number) }

    /// Opens a trusted path, close-on-exec; `mode` applies if the file is created.
    package static func open(
        _ path: String, _ flags: Int32, mode: UInt32 = 0
    ) throws(SystemError) -> FileDescriptor {
        let number = Glibc.open(path, flags | O_CLOEXEC, mode_t(mode))
        guard number >= 0 else { throw SystemError("open", path, code: errno) }
        return FileDescriptor(number)
    }

    /// Opens `path` below this directory, close-on-exec, without following links or escaping through `..`.
    ///
    /// `shown` is the path for error messages.
    package func open(
        beneath path: UnsafePointer<CChar>, _ flags: Int32, mode: UInt32 = 0, shown: @autoclosure () -> String
    ) throws(SystemError) -> FileDescriptor {
        let result = linux_open_below(number, path, flags, mode_t(mode), linux_resolve_beneath)
        return try Self.checked(result, "open", shown())
    }

    /// Opens the entry `name` of this directory, close-on-exec (openat(2)).
    ///
    /// `shown` is the path for error messages.
    package func open(
        entry name: UnsafePointer<CChar>, _ flags: Int32, mode: UInt32 = 0, shown: @autoclosure () -> String
    ) throws(SystemError) -> FileDescriptor {
        let result = openat(number, name, flags | O_CLOEXEC, mode_t(mode))
        return try Self.checked(result < 0 ? -errno : result, flags & O_CREAT == 0 ? "open" : "create", shown())
    }

    /// Opens a regular file below this directory for reading, without following links.
    ///
    /// Returns nil for other file types, which are never opened: a step must not make the node open a device.
    package func openRegularFile(
        beneath path: [UInt8], _ flags: Int32 = O_RDONLY, shown: String
    ) throws(SystemError) -> FileDescriptor? {
        let found = try open(beneath: path.isEmpty ? Array(".".utf8CString) : path.cString, linux_o_path, shown: shown)
        guard found.status?.isRegularFile == true else { return nil }
        defer { withExtendedLifetime(found) {} }
        return try Self.open(found.procPath, flags)
    }

    /// Returns the contents of a system file, such as one in `/proc`, or nil if it cannot be read.
    package static func text(at path: String) -> String? {
        let content = try? open(path, O_RDONLY).readAll(bytesMax: textBytesMax, name: path)
        return content.map { String(decoding: $0, as: UTF8.self) }
    }

    /// Wraps the result of a C shim, which is a descriptor or a negative errno.
    package static func checked(
        _ result: Int32, _ call: String, _ path: @autoclosure () -> String
    ) throws(SystemError) -> FileDescriptor {
        guard result >= 0 else { throw SystemError(call, path(), code: -result) }
        return FileDescriptor(result)
    }

    /// The status of the open file, or nil if it cannot be read.
    package var status: stat? {
        var status = stat()
        return fstat(number, &status) == 0 ? status : nil
    }

    /// Returns the status of an entry of this directory without following a link, or nil if it cannot be read.
    ///
    /// `name` must be a single component; paths need `status(beneath:)`.
    package func status(of name: UnsafePointer<CChar>) -> stat? {
        var status = stat()
        return fstatat(number, name, &status, AT_SYMLINK_NOFOLLOW) == 0 ? status : nil
    }

    /// Returns the status of a path below this directory without following any link, or nil if it cannot be read.
    package func status(beneath path: [CChar]) -> stat? {
        (try? open(beneath: path, linux_o_path | O_NOFOLLOW, shown: ""))?.status
    }

    /// Returns the target of a symbolic link in this directory.
    package func readLink(_ name: UnsafePointer<CChar>, shown: @autoclosure () -> String) throws(SystemError) -> [UInt8]
    {
        var buffer = [CChar](repeating: 0, count: Int(PATH_MAX))
        let length = readlinkat(number, name, &buffer, buffer.count)
        guard length >= 0 else { throw SystemError("readlink", shown(), code: errno) }
        return buffer[..<length].map { UInt8(bitPattern: $0) }
    }

    /// Moves the trusted `path` below this directory to `name` in `target`; returns false if that name exists.
    package func move(
        _ path: UnsafePointer<CChar>, to name: UnsafePointer<CChar>, in target: FileDescriptor,
        shown: @autoclosure () -> String
    ) throws(SystemError) -> Bool {
        guard linux_rename_exclusive(number, path, target.number, name) != 0 else { return true }
        let code = errno
        guard code == EEXIST else { throw SystemError("rename", shown(), code: code) }
        return false
    }

    /// Waits until the descriptor is readable or at end of file; returns false if the timeout expires first.
    package func isReadable(withinMilliseconds timeout: Int32 = 0) -> Bool {
        var request = pollfd(fd: number, events: Int16(POLLIN), revents: 0)
        return poll(&request, 1, timeout) > 0
    }

    /// Waits until a read would not block, also across signals; returns false after the timeout.
    package func waitUntilReadable(timeout: Duration) -> Bool {
        let deadline = ContinuousClock.now + timeout
        while case let left = deadline - .now, left > .zero {
            if isReadable(withinMilliseconds: Int32(min(left / .milliseconds(1), 60_000)) + 1) { return true }
        }
        return isReadable()
    }

    /// Starts to write back dirty pages, so that syncing several files later takes a single journal commit.
    package func startWriteback() { _ = linux_start_writeback(number) }

    /// A `/proc` path that refers to the open file, even if it has been renamed.
    package var procPath: String { "/proc/self/fd/\(number)" }

    /// Returns a path to an entry of this directory, for system calls without an `at` variant.
    package func procPath(of name: [CChar]) -> [CChar] { (procPath + "/").utf8.map { CChar(bitPattern: $0) } + name }

    /// Returns the current absolute path of the open file; errors name `shown` instead.
    package func currentPath(shown: String) throws(SystemError) -> String {
        let bytes = try readLink(procPath, shown: shown)
        let path = String(decoding: bytes, as: UTF8.self)
        // A repaired text would name another file.
        guard path.utf8.elementsEqual(bytes) else { throw SystemError("open", shown, code: EILSEQ) }
        return path
    }

    /// Reads to end of file, or returns nil if there are more than `bytesMax` bytes; `name` is for error messages.
    package func readAll(bytesMax: Int, name: String) throws(SystemError) -> [UInt8]? {
        var content: [UInt8] = []
        // Most files are counters of the kernel, which are read several times a second for each container.
        var piece = [UInt8](repeating: 0, count: 512)
        while true {
            let count = try piece.withUnsafeMutableBytes { buffer in
                Result { () throws(SystemError) in try read(into: buffer, name: name) }
            }.get()
            if count == 0 { return content }
            guard content.count + count <= bytesMax else { return nil }
            content += piece[..<count]
            if count == piece.count, count < 64 << 10 { piece = [UInt8](repeating: 0, count: count * 16) }
        }
    }

    /// Reads up to `buffer.count` bytes at the file position; returns 0 at end of file.
    package func read(into buffer: UnsafeMutableRawBufferPointer, name: String) throws(SystemError) -> Int {
        while true {
            let count = Glibc.read(number, buffer.baseAddress, buffer.count)
            if count >= 0 { return count }
            guard errno == EINTR else { throw SystemError("read", name, code: errno) }
        }
    }

    /// Reads up to `buffer.count` bytes at `offset` without moving the file position; returns 0 at end of file.
    package func read(
        into buffer: UnsafeMutableRawBufferPointer, at offset: Int64, name: @autoclosure () -> String
    ) throws(SystemError) -> Int {
        while true {
            let count = pread(number, buffer.baseAddress, buffer.count, off_t(offset))
            if count >= 0 { return count }
            guard errno == EINTR else { throw SystemError("read", name(), code: errno) }
        }
    }

    /// Reads `count` bytes at `offset` without moving the file position; fewer only at end of file.
    package func bytes(at offset: Int64, count: Int, name: @autoclosure () -> String) throws(SystemError) -> [UInt8] {
        try [UInt8](unsafeUninitializedCapacity: count) { buffer, filled throws(SystemError) in
            while filled < count {
                let rest = UnsafeMutableRawBufferPointer(UnsafeMutableBufferPointer(rebasing: buffer[filled..<count]))
                let more = try read(into: rest, at: offset + Int64(filled), name: name())
                guard more > 0 else { break }
                filled += more
            }
        }
    }

    /// Writes all of `content` at the file position; `name` is for error messages.
    package func writeAll(_ content: some Collection<UInt8>, name: String) throws(SystemError) {
        let bytes = Array(content)
        let written = bytes.withUnsafeBytes { buffer in
            Result { () throws(SystemError) in try writeAll(buffer, name: name) }
        }
        try written.get()
    }

    /// Writes the whole buffer at the file position; `name` is for error messages.
    package func writeAll(_ bytes: UnsafeRawBufferPointer, name: @autoclosure () -> String) throws(SystemError) {
        var done = 0
        while done < bytes.count {
            let count = write(number, bytes.baseAddress?.advanced(by: done), bytes.count - done)
            if count < 0, errno == EINTR { continue }
            guard count >= 0 else { throw SystemError("write", name(), code: errno) }
            done += count
        }
    }
}

/// A file descriptor together with the path that its errors show.
package struct OpenFile: Sendable {
    package let descriptor: FileDescriptor
    package let path: String
    private let idleTimeout: Duration?

    /// With `idleTimeout`, a read of a pipe fails with `ETIMEDOUT` after that time without data.
    package init(_ descriptor: FileDescriptor, path: String, idleTimeout: Duration? = nil) {
        self.idleTimeout = idleTimeout
        self.descriptor = descriptor
        self.path = path
    }

    /// Opens the file at `path` for reading.
    package init(_ path: String) throws(SystemError) { self.init(try .open(path, O_RDONLY), path: path) }

    /// Reads up to `buffer.count` bytes at the file position; returns 0 at end of file.
    package func read(into buffer: UnsafeMutableRawBufferPointer) throws(SystemError) -> Int {
        if let idleTimeout, !descriptor.waitUntilReadable(timeout: idleTimeout) {
            throw SystemError("read", path, code: ETIMEDOUT)
        }
        return try descriptor.read(into: buffer, name: path)
    }
}
