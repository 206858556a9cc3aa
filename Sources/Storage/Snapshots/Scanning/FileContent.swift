internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// Reads and copies files, skipping their holes.
enum FileContent {
    /// The read size; it is large enough for hashing at full speed.
    static let bufferBytes = 512 << 10
    /// Files up to this size are read completely, because querying their holes would cost more than reading them.
    private static let denseBytesMax: Int64 = 64 << 10

    /// Splits a file of `size` bytes into chunks and hashes them in one pass.
    ///
    /// - Throws: `.unsupported` if the file shrinks while it is read.
    static func chunked(
        _ file: FileDescriptor, size: Int64, _ path: [UInt8],
        hashing hashRanges: @escaping ContentChunker.HashRanges = ContentChunker.hash
    ) throws(SnapshotError) -> ChunkedContent {
        var cutter = ContentChunker(size: size, hashRanges: hashRanges)
        var position: Int64 = 0
        while position < size {
            let data =
                size <= denseBytesMax ? 0..<size : try nextData(of: file, from: position, size: size, path)
            cutter.update(zeros: data.lowerBound - position)
            position = data.lowerBound
            while position < data.upperBound {
                let destination = cutter.freeSpace
                let wanted = Int(min(Int64(destination.count), data.upperBound - position))
                let count = try file.read(
                    into: UnsafeMutableRawBufferPointer(rebasing: destination[..<wanted]), at: position, display(path))
                guard count > 0 else { throw .unsupported(path: display(path), "it became shorter while being read") }
                cutter.advance(by: count)
                position += Int64(count)
            }
        }
        return cutter.finish()
    }

    /// Returns the next data range at or after `position`; an empty range at `size` if only a hole follows.
    static func nextData(
        of file: FileDescriptor, from position: Int64, size: Int64, _ path: [UInt8]
    ) throws(SnapshotError) -> Range<Int64> {
        try SnapshotError.converting(file.nextData(from: position, size: size, name: display(path)))
    }

    /// Copies `size` bytes into an empty file, in which blocks of zeros become holes.
    static func copyWithoutZeros(
        from source: FileDescriptor, to target: FileDescriptor, size: Int64, _ path: [UInt8]
    ) throws(SnapshotError) {
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: bufferBytes, alignment: 64)
        defer { buffer.deallocate() }
        var position: Int64 = 0
        while position < size, let start = try nextData(of: source, from: position, size: size, path).first {
            let count = try source.read(into: buffer, at: start, display(path))
            guard count > 0 else { throw .unsupported(path: display(path), "it became shorter while being read") }
            try target.writeSparse(UnsafeRawBufferPointer(rebasing: buffer[..<count]), at: start, display(path))
            position = start + Int64(count)
        }
        guard ftruncate(target.number, off_t(size)) == 0 else { throw .last("ftruncate", display(path)) }
    }

    /// Copies `size` bytes, as a reflink if the file system supports it, and otherwise preserving holes.
    static func copy(
        from source: FileDescriptor, to target: FileDescriptor, size: Int64, _ path: [UInt8]
    ) throws(SnapshotError) {
        do throws(SystemError) {
            // One read and write cost no more than seeking holes or cloning.
            guard size > denseBytesMax else {
                return try source.copyBuffered(0..<size, to: target, name: display(path))
            }
            try source.copy(to: target, size: size, name: display(path))
        } catch {
            guard error.code == ENODATA else { throw SnapshotError(error) }
            throw .unsupported(path: display(path), "it became shorter while being read")
        }
    }
}
