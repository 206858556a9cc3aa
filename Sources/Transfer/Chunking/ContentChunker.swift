package import OCI

/// Splits a stream of file content into the pieces of `ChunkedContent`.
///
/// Uses a buffer of up to 4 MiB.
package struct ContentChunker: ~Copyable {
    /// Hashes ranges of a buffer.
    ///
    /// The caller may use several threads for this.
    package typealias HashRanges = (UnsafeRawBufferPointer, [Range<Int>]) -> [Digest]

    private static let bufferBytes = 4 << 20
    private static let block = ChunkedContent.blockBytes

    private let size: Int64
    private let hashRanges: HashRanges
    private let buffer: UnsafeMutableRawBufferPointer
    /// The number of bytes in the buffer.
    ///
    /// The first `settled` of them are checked blocks without holes.
    private var filled = 0
    private var settled = 0
    private var position: Int64 = 0
    private var pieces: [ChunkedContent.Piece] = []

    /// Creates a chunker for a file of `size` bytes.
    package init(size: Int64, hashRanges: @escaping HashRanges = ContentChunker.hash) {
        self.size = size
        self.hashRanges = hashRanges
        let bytes = size > Int64(Self.bufferBytes) ? Self.bufferBytes : Int(max(1, size))
        buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: bytes, alignment: 64)
    }

    deinit { buffer.deallocate() }

    /// Hashes the ranges sequentially.
    package static func hash(_ bytes: UnsafeRawBufferPointer, _ ranges: [Range<Int>]) -> [Digest] {
        ranges.map { Digest.of(UnsafeRawBufferPointer(rebasing: bytes[$0])) }
    }

    /// Adds the next bytes.
    ///
    /// The total must not exceed `size`.
    package mutating func update(_ bytes: UnsafeRawBufferPointer) {
        var rest = bytes[...]
        while !rest.isEmpty {
            let count = min(rest.count, buffer.count - filled)
            UnsafeMutableRawBufferPointer(rebasing: buffer[filled..<filled + count])
                .copyMemory(from: UnsafeRawBufferPointer(rebasing: rest.prefix(count)))
            rest = rest.dropFirst(count)
            advance(by: count)
        }
    }

    /// Adds `count` zeros without reading them.
    package mutating func update(zeros count: Int64) {
        var rest = count
        while rest > 0 {
            let intoBlock = (position % Int64(Self.block))
            if intoBlock == 0, rest >= Int64(Self.block) || position + rest == size, size > Int64(Self.block) {
                let whole = position + rest == size ? rest : rest / Int64(Self.block) * Int64(Self.block)
                endData()
                addHole(whole)
                position += whole
                rest -= whole
                continue
            }
            let count = Int(min(rest, Int64(Self.block) - intoBlock, Int64(buffer.count - filled)))
            UnsafeMutableRawBufferPointer(rebasing: buffer[filled..<filled + count])
                .initializeMemory(as: UInt8.self, repeating: 0)
            advance(by: count)
            rest -= Int64(count)
        }
    }

    /// The buffer into which a caller can read the next bytes directly, before it calls `advance`.
    package var freeSpace: UnsafeMutableRawBufferPointer { UnsafeMutableRawBufferPointer(rebasing: buffer[filled...]) }

    package mutating func advance(by count: Int) {
        filled += count
        position += Int64(count)
        guard size > Int64(Self.block) else { return }
        if filled == buffer.count || position == size { settle() }
        if filled == buffer.count { cut(isEnd: false) }
    }

    /// Returns the content.
    ///
    /// Exactly `size` bytes must have been added.
    package consuming func finish() -> ChunkedContent {
        precondition(position == size, "\(position) bytes of a file of \(size) were given")
        if size == 0 { return .empty }
        guard size > Int64(Self.block) else {
            return ChunkedContent(whole: hashRanges(UnsafeRawBufferPointer(buffer), [0..<filled])[0])
        }
        endData()
        return ChunkedContent(pieces: pieces)
    }

    /// Scans the newly added bytes for blocks of zeros.
    private mutating func settle() {
        while settled < filled {
            let count = min(filled - settled, Self.block)
            guard count == Self.block || position == size else { return }
            let block = UnsafeRawBufferPointer(rebasing: buffer[settled..<settled + count])
            guard Self.isZero(block) else {
                settled += count
                continue
            }
            let rest = filled - settled - count
            let start = settled
            filled = settled
            cut(isEnd: true)
            addHole(Int64(count))
            // Move the data after the hole to the front.
            if rest > 0, let base = buffer.baseAddress {
                base.copyMemory(from: base + start + count, byteCount: rest)
            }
            filled = rest
            settled = 0
        }
    }

    private mutating func endData() {
        settle()
        cut(isEnd: true)
    }

    /// Chunks the settled bytes: all of them if `isEnd`, otherwise only as far as later bytes cannot change the cuts.
    private mutating func cut(isEnd: Bool) {
        var ranges: [Range<Int>] = []
        var start = 0
        while start < settled, isEnd || settled - start >= FastCDC.chunkBytesMax {
            let length = FastCDC.firstChunk(of: UnsafeRawBufferPointer(rebasing: buffer[start..<settled]))
            ranges.append(start..<start + length)
            start += length
        }
        guard start > 0 else { return }
        let digests = hashRanges(UnsafeRawBufferPointer(buffer), ranges)
        for (range, digest) in zip(ranges, digests) {
            pieces.append(ChunkedContent.Piece(digest: digest, length: Int64(range.count)))
        }
        if filled > start, let base = buffer.baseAddress {
            base.copyMemory(from: base + start, byteCount: filled - start)
        }
        filled -= start
        settled -= start
    }

    private mutating func addHole(_ length: Int64) {
        if let last = pieces.last, last.digest == nil {
            pieces[pieces.count - 1] = ChunkedContent.Piece(digest: nil, length: last.length + length)
        } else {
            pieces.append(ChunkedContent.Piece(digest: nil, length: length))
        }
    }

    private static func isZero(_ bytes: UnsafeRawBufferPointer) -> Bool {
        let words = bytes.count / 8
        for index in 0..<words where bytes.loadUnaligned(fromByteOffset: index * 8, as: UInt64.self) != 0 {
            return false
        }
        return bytes[(words * 8)...].allSatisfy { $0 == 0 }
    }
}
