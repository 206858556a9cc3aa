internal import OCI

/// The content-defined pieces of a chunk, each identified by a short hash.
///
/// A puller with an old version of a file requests the outlines of the changed chunks, and then only the pieces that it
/// lacks. Outlines are never stored. The hash need not be collision-resistant: the assembled chunk is verified by its
/// digest, and is pulled whole if that fails.
package enum ChunkOutline {
    /// One piece of a chunk.
    package struct Piece: Sendable, Hashable {
        package let length: Int
        /// The first 8 bytes of the SHA-256.
        package let key: UInt64

        package init(length: Int, key: UInt64) {
            self.length = length
            self.key = key
        }
    }

    /// Smaller chunks are pulled whole.
    package static let chunkBytesMin = 4 << 10
    /// Pieces average 1 KiB, so an outline costs 1% of the chunk and a change costs about one extra piece on each side.
    package static let pieceBytesMin = 512
    private static let pieceBytesAverage = 1 << 10
    package static let pieceBytesMax = 4 << 10
    /// The maximum number of pieces per request: a pack of the smallest pieces, plus the last piece of each chunk.
    package static let piecesMax =
        TransferMessage.packBytesMax / pieceBytesMin + TransferMessage.packBytesMax / chunkBytesMin

    private static let sizes = FastCDC.Sizes(
        minimum: pieceBytesMin, average: pieceBytesAverage, maximum: pieceBytesMax)

    /// Returns the lengths of a chunk's pieces.
    package static func lengths(of chunk: UnsafeRawBufferPointer) -> [Int] {
        var lengths: [Int] = []
        lengths.reserveCapacity(chunk.count / pieceBytesAverage + 1)
        var start = 0
        while start < chunk.count {
            let length = FastCDC.first(of: UnsafeRawBufferPointer(rebasing: chunk[start...]), sizes)
            lengths.append(length)
            start += length
        }
        return lengths
    }

    /// Splits a chunk into pieces and hashes them.
    package static func pieces(of chunk: UnsafeRawBufferPointer) -> [Piece] {
        var start = 0
        return lengths(of: chunk).map { length in
            let digest = Digest.of(UnsafeRawBufferPointer(rebasing: chunk[start..<start + length]))
            start += length
            return Piece(length: length, key: digest.firstWord)
        }
    }
}

/// The pieces of old file versions that a puller has locally, indexed by length and hash.
package struct KnownPieces: Sendable {
    /// The offset of each piece in `bytes`.
    private var offsets: [ChunkOutline.Piece: Int] = [:]
    private var bytes: [UInt8] = []

    package init() {}

    /// Adds a chunk of an old version.
    package mutating func add(_ chunk: UnsafeRawBufferPointer) {
        var start = bytes.count
        for piece in ChunkOutline.pieces(of: chunk) {
            offsets[piece] = start
            start += piece.length
        }
        bytes.append(contentsOf: chunk)
    }

    fileprivate func contains(_ piece: ChunkOutline.Piece) -> Bool { offsets[piece] != nil }

    fileprivate func append(_ piece: ChunkOutline.Piece, to chunk: inout [UInt8]) -> Bool {
        guard let start = offsets[piece] else { return false }
        chunk += bytes[start..<start + piece.length]
        return true
    }
}

/// Assembles the chunks of one request from known and downloaded pieces.
package struct ChunkMerge: Sendable {
    private let chunkLengths: [Int]
    private let pieces: [ChunkOutline.Piece]
    private let known: KnownPieces
    /// The pieces to download, as indices into all pieces of the request.
    package private(set) var wanted: [Range<Int>] = []
    package private(set) var wantedBytes: Int = 0

    /// Plans the merge from a holder's outline of chunks with these lengths.
    ///
    /// - Throws: `TransferError` if the pieces do not add up to the chunks.
    package init(
        _ pieces: [ChunkOutline.Piece], chunkLengths: [Int], known: KnownPieces
    ) throws(TransferError) {
        var next = pieces.startIndex
        for length in chunkLengths {
            var rest = length
            while rest > 0 {
                guard next < pieces.endIndex, pieces[next].length > 0, pieces[next].length <= rest else {
                    throw .malformedMessage("an outline whose length differs from its chunks")
                }
                rest -= pieces[next].length
                next += 1
            }
        }
        guard next == pieces.endIndex else { throw .malformedMessage("an outline longer than its chunks") }
        self.pieces = pieces
        self.chunkLengths = chunkLengths
        self.known = known
        for (index, piece) in pieces.enumerated() where !known.contains(piece) {
            wantedBytes += piece.length
            wanted.append(ordinal: index)
        }
    }

    /// Assembles the chunks in order from the bytes of the wanted pieces.
    ///
    /// The caller must verify them.
    package func chunks(with new: some Collection<UInt8>) -> [[UInt8]] {
        var rest = new[...]
        var next = pieces.startIndex
        return chunkLengths.map { length in
            var chunk: [UInt8] = []
            chunk.reserveCapacity(length)
            while chunk.count < length, next < pieces.endIndex {
                let piece = pieces[next]
                next += 1
                if known.append(piece, to: &chunk) { continue }
                chunk += rest.prefix(piece.length)
                rest = rest.dropFirst(piece.length)
            }
            return chunk
        }
    }
}
