package import OCI

/// A file's content as chunks and holes.
///
/// Equal content has an equal representation, however it is stored.
///
/// Holes are derived from the content and not from the disk: every aligned 64 KiB block of zeros is a hole. `FastCDC`
/// splits the data between holes. A file of at most 64 KiB is one chunk.
package struct ChunkedContent: Sendable, Hashable {
    /// A chunk or a hole.
    package struct Piece: Sendable, Hashable {
        /// Nil for a hole.
        package let digest: Digest?
        /// The length in bytes, at least 1.
        package let length: Int64

        package init(digest: Digest?, length: Int64) {
            self.digest = digest
            self.length = length
        }
    }

    /// Files up to this size are one chunk, and holes are multiples of it.
    package static let blockBytes = 64 << 10

    /// The SHA-256 of the content if the file is one chunk, and otherwise that of its list of pieces.
    package let digest: Digest
    /// Empty for a file of at most `blockBytes`.
    package let pieces: [Piece]

    /// Creates the content of a file of at most `blockBytes` from its digest.
    package init(whole digest: Digest) {
        self.digest = digest
        pieces = []
    }

    /// Creates the content of a larger file.
    package init(pieces: [Piece]) {
        self.pieces = pieces
        if pieces.count == 1, let only = pieces[0].digest {
            digest = only
            return
        }
        var writer = CanonicalWriter()
        writer.append(Array("PBFC".utf8))
        Self.encode(pieces, into: &writer)
        digest = Digest.of(writer.bytes)
    }

    package static let empty = ChunkedContent(whole: Digest.of([UInt8]()))

    /// A file that contains the list of another file's pieces has that file's digest, so the digest is not enough.
    package static func == (left: ChunkedContent, right: ChunkedContent) -> Bool {
        left.digest == right.digest && left.pieces.count == right.pieces.count
    }

    package func hash(into hasher: inout Hasher) { hasher.combine(digest) }

    /// Calls `body` with each chunk of a file of `size` bytes, in order; `index` counts holes too.
    package func forEachChunk<Failure: Error>(
        size: Int64, _ body: (_ index: Int, _ offset: Int64, _ length: Int, Digest) throws(Failure) -> Void
    ) throws(Failure) {
        guard !pieces.isEmpty else {
            if size > 0 { try body(0, 0, Int(size), digest) }
            return
        }
        var offset: Int64 = 0
        for (index, piece) in pieces.enumerated() {
            if let digest = piece.digest { try body(index, offset, Int(piece.length), digest) }
            offset += piece.length
        }
    }

    /// Returns the reason why this is not valid content for a file of `size` bytes, or nil if it is valid.
    func validationError(size: Int64) -> String? {
        let block = Int64(Self.blockBytes)
        guard size > block else {
            if size == 0, digest != Self.empty.digest { return "an empty file has the wrong digest" }
            return pieces.isEmpty ? nil : "a small file is split into pieces"
        }
        var offset: Int64 = 0
        var afterHole = false
        for (index, piece) in pieces.enumerated() {
            guard piece.length > 0, piece.length <= size - offset else { return "its pieces are longer than the file" }
            let end = offset + piece.length
            if piece.digest == nil {
                guard offset % block == 0, end % block == 0 || end == size, !afterHole else {
                    return "a hole is not made of whole blocks"
                }
                afterHole = true
            } else {
                let isLast = index + 1 == pieces.count || pieces[index + 1].digest == nil
                guard piece.length <= Int64(FastCDC.chunkBytesMax),
                    isLast || piece.length > Int64(FastCDC.chunkBytesMin)
                else { return "a chunk of \(piece.length) bytes" }
                afterHole = false
            }
            offset = end
        }
        return offset == size ? nil : "its pieces are shorter than the file"
    }

    static func encode(_ pieces: [Piece], into writer: inout CanonicalWriter) {
        writer.append(number: UInt64(pieces.count))
        for piece in pieces {
            writer.append(number: UInt64(piece.length) << 1 | (piece.digest == nil ? 1 : 0))
            if let digest = piece.digest { writer.append(digest.bytes) }
        }
    }

    func encode(size: Int64, into writer: inout CanonicalWriter) {
        if size > Int64(Self.blockBytes) {
            Self.encode(pieces, into: &writer)
        } else if size > 0 {
            writer.append(digest.bytes)
        }
    }

    static func decode(size: Int64, _ reader: inout CanonicalReader) throws(ManifestError) -> ChunkedContent {
        if size == 0 { return .empty }
        guard size > Int64(blockBytes) else { return ChunkedContent(whole: try reader.digest()) }
        // A piece takes at least four bytes, because every hole but the last is at least 64 KiB.
        let count = Int(try reader.number(atMost: UInt64(reader.remaining)))
        var pieces: [Piece] = []
        pieces.reserveCapacity(min(count, reader.remaining / 4 + 1))
        for _ in 0..<count {
            let folded = try reader.number(atMost: UInt64(size) << 1 | 1)
            pieces.append(
                Piece(digest: folded & 1 == 1 ? nil : try reader.digest(), length: Int64(folded >> 1)))
        }
        return ChunkedContent(pieces: pieces)
    }
}
