package import Files
package import OCI

/// The decompressed bytes of an archive, counted and bounded.
package final class ArchiveStream {
    /// More than any image layer has; a bomb ends here, and its zeros take no disk before.
    package static let bytesMax: Int64 = 256 << 30

    /// How the bytes of a source are taken.
    package enum Form {
        /// Compressed or not, seen from the first bytes.
        case detected
        /// The same, and `digest` will be asked for: hashing costs time for each byte.
        case hashed
        /// As the source has it, even where that looks compressed.
        case plain
    }

    private let decompressor: ArchiveDecompressor
    private let maximum: Int64
    private let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: 512 << 10, alignment: 4_096)
    private var available: Range<Int> = 0..<0
    private var hasher: DigestHasher?
    /// Bytes taken so far.
    package private(set) var position: Int64 = 0
    private var produced: Int64 = 0

    /// A stream that fails with `ArchiveError.tooLarge` behind `maximum` decompressed bytes.
    package init(_ source: any ByteSource, _ form: Form = .detected, maximum: Int64 = ArchiveStream.bytesMax) {
        decompressor = ArchiveDecompressor(source, isPlain: form == .plain)
        hasher = form == .hashed ? DigestHasher() : nil
        self.maximum = maximum
    }

    deinit { buffer.deallocate() }

    /// The first bytes, `count` or as many as there are, which stay in the stream; nothing may have been taken before.
    package func start(_ count: Int) throws -> [UInt8] {
        precondition(
            position == 0 && count <= buffer.count,
            "the first \(count) bytes are asked for at byte \(position); \(buffer.count) fit")
        // No more than these are decompressed, so that damage behind them does not matter yet.
        while available.count < count {
            let filled = try fill(available.count..<count)
            guard filled > 0 else { break }
            available = 0..<available.count + filled
        }
        return Array(buffer[available].prefix(count))
    }

    /// Gives the next bytes, `count` at most and one at least, to `body`; false at the end.
    func take(atMost count: Int64, _ body: (UnsafeRawBufferPointer) throws -> Void) throws -> Bool {
        if available.isEmpty {
            available = 0..<(try fill(0..<buffer.count))
            guard !available.isEmpty else { return false }
        }
        let taken = Int(min(Int64(available.count), count))
        let piece = UnsafeRawBufferPointer(rebasing: buffer[available.lowerBound..<available.lowerBound + taken])
        available = available.lowerBound + taken..<available.upperBound
        position += Int64(taken)
        try body(piece)
        return true
    }

    /// Decompresses into a part of the buffer; returns how many bytes, 0 at the end.
    private func fill(_ range: Range<Int>) throws -> Int {
        let part = UnsafeMutableRawBufferPointer(rebasing: buffer[range])
        let filled = try decompressor.read(into: part)
        produced += Int64(filled)
        guard produced <= maximum else { throw ArchiveError.tooLarge(maximum: maximum) }
        hasher?.update(UnsafeRawBufferPointer(rebasing: part[..<filled]))
        return filled
    }

    /// Exactly `count` bytes in pieces.
    func read(_ count: Int64, _ body: (UnsafeRawBufferPointer) throws -> Void) throws {
        var rest = count
        while rest > 0 {
            let isMore = try take(atMost: rest) { piece in
                rest -= Int64(piece.count)
                try body(piece)
            }
            guard isMore else { throw ArchiveError.truncated(atByte: position) }
        }
    }

    /// Exactly `count` bytes; the caller has bounded it.
    func bytes(_ count: Int) throws -> [UInt8] {
        var bytes: [UInt8] = []
        bytes.reserveCapacity(count)
        try read(Int64(count)) { bytes.append(contentsOf: $0) }
        return bytes
    }

    /// Reads on to the end: damage of compressed bytes behind the last member is an error too.
    package func finish() throws {
        while try take(atMost: .max, { _ in }) {}
    }

    /// Reads on to the end and gives the digest of all bytes of a `hashed` stream.
    package func digest() throws -> Digest {
        try finish()
        guard let hasher else { preconditionFailure("a stream of \(position) bytes that was not hashed") }
        return hasher.finish()
    }
}

/// Bytes that are read once, from first to last.
package protocol ByteSource: Sendable {
    /// Fills the start of `buffer`; returns how many bytes, 0 only at the end. May block.
    func read(into buffer: UnsafeMutableRawBufferPointer) throws -> Int
}

extension OpenFile: ByteSource {}
