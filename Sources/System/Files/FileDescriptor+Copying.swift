internal import CLinux
internal import Glibc

/// Sparse files and copies of file contents.
///
/// A copy throws `ENODATA` if the source is shorter than expected. `name` is the path for error messages.
extension FileDescriptor {
    private static let copyBufferBytes = 1 << 20

    /// Returns the next range of data at or after `position`; the range is empty at `size` if only a hole follows.
    package func nextData(
        from position: Int64, size: Int64, name: @autoclosure () -> String
    ) throws(SystemError) -> Range<Int64> {
        let start = Int64(linux_seek_data(number, off_t(position)))
        if start < 0 {
            if errno == ENXIO { return size..<size }
            // The file system does not support holes.
            if errno == EINVAL || errno == EOPNOTSUPP { return position..<size }
            throw SystemError("lseek", name(), code: errno)
        }
        guard start < size else { return size..<size }
        let end = Int64(linux_seek_hole(number, off_t(start)))
        guard end >= 0 else { throw SystemError("lseek", name(), code: errno) }
        return start..<min(size, max(end, start + 1))
    }

    /// Copies a file of `size` bytes: as a reflink if the file system supports it, otherwise without its holes.
    package func copy(to target: FileDescriptor, size: Int64, name: @autoclosure () -> String) throws(SystemError) {
        if linux_clone_file(number, target.number) == 0 { return }
        var position: Int64 = 0
        while position < size {
            let data = try nextData(from: position, size: size, name: name())
            try copyInKernel(data, to: target, name: name())
            position = data.upperBound
        }
        guard ftruncate(target.number, off_t(size)) == 0 else { throw SystemError("ftruncate", name(), code: errno) }
    }

    private func copyInKernel(
        _ range: Range<Int64>, to target: FileDescriptor, name: @autoclosure () -> String
    ) throws(SystemError) {
        var (from, to) = (off_t(range.lowerBound), off_t(range.lowerBound))
        while from < range.upperBound {
            let count = linux_copy_file_range(number, &from, target.number, &to, Int(range.upperBound) - from)
            let code = count < 0 ? errno : ENODATA
            if count > 0 || code == EINTR { continue }
            // The files are on different file systems, or theirs does not support the call.
            guard [EXDEV, EINVAL, EOPNOTSUPP, ENOSYS].contains(code) else {
                throw SystemError("copy", name(), code: code)
            }
            return try copyBuffered(Int64(from)..<range.upperBound, to: target, name: name())
        }
    }

    /// Copies a range with plain reads and writes, to the same offsets in `target`.
    package func copyBuffered(
        _ range: Range<Int64>, to target: FileDescriptor, name: @autoclosure () -> String
    ) throws(SystemError) {
        let buffer = UnsafeMutableRawBufferPointer.allocate(
            byteCount: min(Self.copyBufferBytes, range.count), alignment: 64)
        defer { buffer.deallocate() }
        var offset = range.lowerBound
        while offset < range.upperBound {
            let piece = UnsafeMutableRawBufferPointer(rebasing: buffer.prefix(Int(range.upperBound - offset)))
            let count = try read(into: piece, at: offset, name: name())
            guard count > 0 else { throw SystemError("read", name(), code: ENODATA) }
            let written = pwrite(target.number, piece.baseAddress, count, off_t(offset))
            guard written > 0 else { throw SystemError("write", name(), code: written < 0 ? errno : ENOSPC) }
            offset += Int64(written)
        }
    }
}
