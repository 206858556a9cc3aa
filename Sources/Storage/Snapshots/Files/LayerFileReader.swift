internal import ContentStore
package import Files
internal import Glibc
internal import OCI
package import Transfer

/// Reads the files of a stored layer and verifies each chunk before passing it on.
///
/// It is not thread-safe.
final class LayerFileReader {
    /// Errors that mean that a stored file is missing, has another type or cannot be read back.
    private static let damageCodes = [ENOENT, ENOTDIR, EISDIR, ELOOP, ENXIO, EIO, EBADMSG, EUCLEAN]

    private let files: FileStore
    private let layer: Digest
    private let checksums: ChecksumCache
    private let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: FastCDC.chunkBytesMax, alignment: 64)

    init(_ layer: Digest, in store: SnapshotStore) {
        files = store.files
        self.layer = layer
        checksums = store.checksums
    }

    deinit { buffer.deallocate() }

    /// Turns an error that indicates damage into `.corruptLayer`; other errors stay as they are.
    static func asDamage(_ error: SnapshotError, of layer: Digest) -> SnapshotError {
        guard case .system(_, _, let code) = error, damageCodes.contains(code) else { return error }
        return .corruptLayer(layer, "\(error)")
    }

    /// Passes a byte range of a file to `sink`, without reading holes.
    ///
    /// - Throws: `.corruptLayer` before any corrupt byte is passed on; the errors of `sink`.
    func read(
        _ path: [UInt8], size: Int64, content: ChunkedContent, range: Range<Int64>,
        to sink: (UnsafeRawBufferPointer) throws -> Void
    ) throws {
        guard !range.isEmpty else { return }
        let file: FileDescriptor
        do { file = try files.open(.file(size: size, content: content), at: path, of: layer) } catch {
            throw Self.asDamage(error, of: layer)
        }
        var offset: Int64 = 0
        for piece in content.allPieces(size: size) {
            defer { offset += piece.length }
            let (start, end) = (max(offset, range.lowerBound), min(offset + piece.length, range.upperBound))
            guard start < end else { continue }
            if let digest = piece.digest {
                let bytes = try chunk(digest, length: Int(piece.length), at: offset, of: file, path)
                try sink(UnsafeRawBufferPointer(rebasing: bytes[Int(start - offset)..<Int(end - offset)]))
                continue
            }
            buffer.initializeMemory(as: UInt8.self, repeating: 0)
            for position in stride(from: start, to: end, by: buffer.count) {
                try sink(UnsafeRawBufferPointer(rebasing: buffer[..<Int(min(Int64(buffer.count), end - position))]))
            }
        }
    }

    /// Returns a verified byte range of a regular file; none for another type of entry.
    func bytes(of entry: LayerEntry, range: Range<Int64>) throws -> [UInt8] {
        guard case .file(let size, let content) = entry.kind else { return [] }
        var bytes: [UInt8] = []
        try read(entry.path, size: size, content: content, range: range) { bytes += $0 }
        return bytes
    }

    /// The verified bytes of a chunk; valid until the next call.
    func chunk(
        _ digest: Digest, length: Int, at offset: Int64, of file: FileDescriptor, _ path: [UInt8]
    ) throws(SnapshotError) -> UnsafeRawBufferPointer {
        let bytes = try fill(length, at: offset, of: file, path)
        guard checksums.matches(bytes, digest) else {
            throw .corruptLayer(layer, "\(display(path)): its content differs in the chunk at byte \(offset)")
        }
        return bytes
    }

    /// Checks that a range of a file has only zeros; the file system may or may not store it as a hole.
    func verifyHole(_ range: Range<Int64>, of file: FileDescriptor, _ path: [UInt8]) throws(SnapshotError) {
        var position = range.lowerBound
        while position < range.upperBound {
            let data = try FileContent.nextData(of: file, from: position, size: range.upperBound, path)
            for start in stride(from: data.lowerBound, to: data.upperBound, by: buffer.count) {
                let bytes = try fill(Int(min(Int64(buffer.count), data.upperBound - start)), at: start, of: file, path)
                guard bytes.isAllZeros else {
                    throw .corruptLayer(layer, "\(display(path)): it has nonzero bytes in a hole")
                }
            }
            position = data.upperBound
        }
    }

    /// Unverified bytes of a file; valid until the next call.
    func fill(
        _ length: Int, at offset: Int64, of file: FileDescriptor, _ path: [UInt8]
    ) throws(SnapshotError) -> UnsafeRawBufferPointer {
        let bytes = UnsafeMutableRawBufferPointer(start: buffer.baseAddress, count: length)
        let isFilled: Bool
        do { isFilled = try file.fill(bytes, at: offset, display(path)) } catch {
            throw Self.asDamage(error, of: layer)
        }
        guard isFilled else { throw .corruptLayer(layer, "\(display(path)) is too short") }
        return UnsafeRawBufferPointer(bytes)
    }
}

extension SnapshotStore {
    /// Returns the verified and concatenated bytes of some chunks of a pinned layer; blocks the calling thread.
    ///
    /// - Throws: `SnapshotError.corruptLayer` if one is missing or damaged.
    package func read(_ chunks: [ChunkTable.Chunk], of manifest: LayerManifest) throws -> [UInt8] {
        var reader = ChunkReader(manifest, in: self)
        var bytes = [UInt8](repeating: 0, count: chunks.reduce(0) { $0 + $1.length })
        try bytes.withUnsafeMutableBytes { buffer in
            do throws(SnapshotError) { try reader.read(chunks, into: buffer) } catch {
                throw LayerFileReader.asDamage(error, of: manifest.id)
            }
            var offset = 0
            for chunk in chunks {
                guard
                    checksums.matches(
                        UnsafeRawBufferPointer(rebasing: buffer[offset..<offset + chunk.length]), chunk.digest)
                else {
                    throw SnapshotError.corruptLayer(
                        manifest.id, "\(manifest.entries[chunk.location.entry].displayPath): its content differs")
                }
                offset += chunk.length
            }
        }
        return bytes
    }

    /// Opens the unverified content of a regular file of a pinned tree; nil if it is empty or has another type.
    ///
    /// - Throws: `SnapshotError.corruptLayer` if the content is missing or has the wrong size.
    package func open(_ node: MergedTree.Node) throws -> FileDescriptor? {
        guard case .file(1..., _) = node.kind, let layer = node.layer else { return nil }
        return try open(node.kind, at: node.entry.path, of: layer)
    }

    func open(_ kind: LayerEntry.Kind, at path: [UInt8], of layer: Digest) throws(SnapshotError) -> FileDescriptor {
        let file: FileDescriptor
        do { file = try files.open(kind, at: path, of: layer) } catch {
            throw LayerFileReader.asDamage(error, of: layer)
        }
        guard let status = file.status, status.isRegularFile, case .file(Int64(status.st_size), _) = kind else {
            throw .corruptLayer(layer, "\(display(path)): its content has the wrong size")
        }
        return file
    }
}

extension ChunkedContent {
    /// The chunks and holes of a file of `size` bytes, including the single chunk of a small file.
    func allPieces(size: Int64) -> [Piece] {
        pieces.isEmpty && size > 0 ? [Piece(digest: digest, length: size)] : pieces
    }
}

extension ChecksumCache {
    /// Wraps a hash function so that the checksum of everything that it hashes is stored.
    func recording(_ hash: @escaping ContentChunker.HashRanges) -> ContentChunker.HashRanges {
        { [self] bytes, ranges in
            let digests = hash(bytes, ranges)
            for (range, digest) in zip(ranges, digests) {
                insert(UnsafeRawBufferPointer(rebasing: bytes[range]), for: digest)
            }
            return digests
        }
    }
}
