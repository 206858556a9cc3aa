internal import CLinux
internal import Glibc

/// Lists directories in byte order, so that all nodes process entries in the same order.
package enum DirectoryListing {
    private static let bufferBytes = 64 << 10

    /// Returns the raw names in an open directory, without `.` and `..`.
    package static func names(in directory: FileDescriptor, shown: String) throws(SystemError) -> [[UInt8]] {
        // Reopen the directory: reading moves the file position, and an `O_PATH` descriptor cannot be read.
        let copy = try directory.open(beneath: ".", O_RDONLY | O_DIRECTORY, shown: shown)
        return try names(rewinding: copy, shown: shown)
    }

    /// Returns the names in the directory at `path`, or nil if it cannot be read.
    package static func names(_ path: String) -> [String]? {
        guard let directory = try? FileDescriptor.open(path, O_RDONLY | O_DIRECTORY) else { return nil }
        return try? names(in: directory, shown: path).map { String(decoding: $0, as: UTF8.self) }
    }

    /// Returns the raw names in a directory that is open for reading, and leaves its position at the end.
    package static func names(
        rewinding directory: FileDescriptor, shown: @autoclosure () -> String
    ) throws(SystemError) -> [[UInt8]] {
        var names: [[UInt8]] = []
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: bufferBytes, alignment: 8)
        defer { buffer.deallocate() }
        guard lseek(directory.number, 0, SEEK_SET) >= 0 else { throw SystemError("lseek", shown(), code: errno) }
        while true {
            let count = linux_getdents(directory.number, buffer.baseAddress, bufferBytes)
            // A directory that was removed after it was opened is empty.
            if count < 0, errno == ENOENT { break }
            guard count >= 0 else { throw SystemError("getdents64", shown(), code: errno) }
            if count == 0 { break }
            var offset = 0
            while offset < count {
                // struct linux_dirent64: inode 8, offset 8, record length 2, type 1, name.
                let length = Int(buffer.loadUnaligned(fromByteOffset: offset + 16, as: UInt16.self))
                let name = [UInt8](buffer[(offset + 19)..<(offset + length)].prefix { $0 != 0 })
                if name != [46], name != [46, 46] { names.append(name) }
                offset += length
            }
        }
        names.sort { $0.lexicographicallyPrecedes($1) }
        return names
    }
}
