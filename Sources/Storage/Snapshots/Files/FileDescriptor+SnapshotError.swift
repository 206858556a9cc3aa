internal import ContentStore
internal import Files
internal import Glibc

/// File operations that throw `SnapshotError`.
extension FileDescriptor {
    /// Opens a file of the store, at a path in which no step can have placed a symbolic link.
    static func file(_ path: String, _ flags: Int32, mode: mode_t = 0) throws(SnapshotError) -> FileDescriptor {
        try SnapshotError.converting(open(path, flags, mode: mode))
    }

    /// Opens a directory of the store.
    static func directory(_ path: String) throws(SnapshotError) -> FileDescriptor {
        try file(path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW)
    }

    /// Opens a directory below this one, without following symbolic links or escaping through `..`.
    ///
    /// An empty path opens this directory.
    func directory(beneath path: some Collection<UInt8>) throws(SnapshotError) -> FileDescriptor {
        try file(beneath: path, O_RDONLY | O_DIRECTORY)
    }

    /// Opens a path below this directory, without following symbolic links or escaping through `..`.
    func file(
        beneath path: some Collection<UInt8>, _ flags: Int32, mode: mode_t = 0
    ) throws(SnapshotError) -> FileDescriptor {
        try withCPath(path) { text throws(SnapshotError) in
            try SnapshotError.converting(open(beneath: text, flags, mode: mode, shown: display(path)))
        }
    }

    /// Opens a regular file below this directory for reading, with additional `flags`.
    ///
    /// In a cache mount, the type is checked first. Even one without writers can get a device in place of the file,
    /// from a process that was passed a descriptor of its directory.
    func contents(beneath path: [UInt8], isMount: Bool, _ flags: Int32 = 0) throws(SnapshotError) -> FileDescriptor {
        let flags = O_RDONLY | O_NONBLOCK | flags
        guard isMount else { return try file(beneath: path, flags) }
        guard let file = try SnapshotError.converting(openRegularFile(beneath: path, flags, shown: display(path)))
        else {
            throw .unsupported(path: display(path), "it is no longer a regular file")
        }
        return file
    }

    /// Opens the parent of a path below this directory.
    func entry(beneath path: [UInt8]) throws(SnapshotError) -> DirectoryEntry {
        let (parent, name) = split(path)
        return DirectoryEntry(directory: try directory(beneath: parent), name: name, path: path)
    }

    func sync(_ path: String, _ disk: DiskCalls) throws(SnapshotError) {
        guard disk.sync(number) == 0 else { throw .last("fsync", path) }
    }

    static func sync(_ files: [FileDescriptor], _ shown: String, _ disk: DiskCalls) throws(SnapshotError) {
        // Start all writes first, so that blocks are allocated in one transaction. On ext4, a commit takes 3.8 ms.
        for file in files { file.startWriteback() }
        // Concurrent calls share flushes of the disk's cache.
        try ParallelWork.forEach(files.count) { index throws(SnapshotError) in try files[index].sync(shown, disk) }
    }

    /// Creates or replaces a file of the store.
    @discardableResult
    static func create(_ path: String, content: [UInt8]) throws(SnapshotError) -> FileDescriptor {
        let file = try file(path, O_RDWR | O_CREAT | O_TRUNC | O_NOFOLLOW, mode: 0o600)
        try SnapshotError.converting(file.writeAll(content, name: path))
        return file
    }

    /// Writes all of `bytes` at `offset`.
    func write(
        _ bytes: UnsafeRawBufferPointer, at offset: Int64, _ path: @autoclosure () -> String
    ) throws(SnapshotError) {
        var done = 0
        while done < bytes.count {
            let count = pwrite(number, bytes.baseAddress?.advanced(by: done), bytes.count - done, off_t(offset) + done)
            if count < 0, errno == EINTR { continue }
            guard count >= 0 else { throw .last("pwrite", path()) }
            done += count
        }
    }

    /// Like `write`, but skips aligned 64 KiB blocks of zeros, which become holes.
    ///
    /// Smaller holes would split a file with scattered zeros into many extents.
    func writeSparse(
        _ bytes: UnsafeRawBufferPointer, at offset: Int64, _ path: @autoclosure () -> String
    ) throws(SnapshotError) {
        let unit: Int64 = 64 << 10
        var done = 0
        while done < bytes.count {
            let start = offset + Int64(done)
            let count = min(bytes.count - done, Int(unit - start % unit))
            let piece = UnsafeRawBufferPointer(rebasing: bytes[done..<done + count])
            if Int64(count) < unit || !piece.isAllZeros { try write(piece, at: start, path()) }
            done += count
        }
    }

    /// Fills `buffer` from `offset`; returns false if the file ends first.
    func fill(
        _ buffer: UnsafeMutableRawBufferPointer, at offset: Int64, _ path: @autoclosure () -> String
    ) throws(SnapshotError) -> Bool {
        var done = 0
        while done < buffer.count {
            let count = try read(into: .init(rebasing: buffer[done...]), at: offset + Int64(done), path())
            guard count > 0 else { return false }
            done += count
        }
        return true
    }

    /// Reads up to `buffer.count` bytes at `offset`; returns 0 at the end.
    func read(
        into buffer: UnsafeMutableRawBufferPointer, at offset: Int64, _ path: @autoclosure () -> String
    ) throws(SnapshotError) -> Int {
        try SnapshotError.converting(read(into: buffer, at: offset, name: path()))
    }

    /// Lists the raw names in this directory in byte order, without `.` and `..`.
    func names(_ path: @autoclosure () -> String) throws(SnapshotError) -> [[UInt8]] {
        try SnapshotError.converting(DirectoryListing.names(rewinding: self, shown: path()))
    }
}

/// Creates a directory of the store unless it exists.
func makeDirectory(_ path: String) throws(SnapshotError) {
    guard mkdir(path, 0o700) == 0 || errno == EEXIST else { throw .last("mkdir", path) }
}

/// Lists the names in a directory of the store, in byte order.
func listDirectory(_ path: String) throws(SnapshotError) -> [String] {
    try FileDescriptor.directory(path).names(path).map { String(decoding: $0, as: UTF8.self) }
}

/// Makes a directory's entries durable.
func syncDirectory(_ path: String, _ disk: DiskCalls) throws(SnapshotError) {
    try FileDescriptor.directory(path).sync(path, disk)
}

extension UnsafeRawBufferPointer {
    var isAllZeros: Bool {
        guard let base = baseAddress, !isEmpty else { return true }
        // All bytes are zero if the first is and each equals its successor.
        return self[0] == 0 && memcmp(base, base + 1, count - 1) == 0
    }
}
