internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// Reads files piece by piece, without touching holes.
enum FileContent {
    /// Bytes a read: large enough for the hash to run at the speed of memory.
    static let bufferBytes = 512 << 10
    /// A file up to this size is read whole: asking for its holes would cost more than reading them.
    private static let denseBytesMax: Int64 = 64 << 10

    /// The content of a file of `size` bytes, cut into chunks and hashed in one pass.
    ///
    /// - Throws: `.unsupported` when it has another size, since someone writes to it.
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
                let room = cutter.freeSpace
                let wanted = Int(min(Int64(room.count), data.upperBound - position))
                let count = try file.read(
                    into: UnsafeMutableRawBufferPointer(rebasing: room[..<wanted]), at: position, display(path))
                guard count > 0 else { throw .unsupported(path: display(path), "it became shorter while being read") }
                cutter.advance(by: count)
                position += Int64(count)
            }
        }
        return cutter.finish()
    }

    /// The next stretch of data at or after `position`; empty at `size` when only a hole follows.
    static func nextData(
        of file: FileDescriptor, from position: Int64, size: Int64, _ path: [UInt8]
    ) throws(SnapshotError) -> Range<Int64> {
        try SnapshotError.converting(file.nextData(from: position, size: size, name: display(path)))
    }

    /// Copies `size` bytes by reference where the file system can, else all but the holes.
    static func copy(
        from source: FileDescriptor, to target: FileDescriptor, size: Int64, _ path: [UInt8]
    ) throws(SnapshotError) {
        do { try source.copy(to: target, size: size, name: display(path)) } catch {
            guard error.code == ENODATA else { throw SnapshotError(error) }
            throw .unsupported(path: display(path), "it became shorter while being read")
        }
    }
}
