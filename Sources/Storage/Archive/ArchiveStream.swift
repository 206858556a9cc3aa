package import Files
package import OCI
internal import Tasks

/// The decompressed bytes of an archive, with a size limit.
package final class ArchiveStream {
    /// A limit above any real layer's size that stops decompression bombs; their zeros become holes and use no disk
    /// space.
    package static let bytesMax: Int64 = 256 << 30
    /// Fewer bytes are hashed in less time than it takes to start a thread.
    private static let backgroundHashBytesMin = 128 << 10

    /// The decoding of the source.
    package enum Form {
        /// Decompress if the magic bytes indicate compression.
        case detected
        /// Like `detected`, and also hash the bytes for `digest`, which costs CPU time.
        case hashed
        /// Never decompress.
        case plain
    }

    private let decompressor: ArchiveDecompressor
    private let maximum: Int64
    private let checkCancellation: () throws -> Void
    private let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: 512 << 10, alignment: 4_096)
    private var available: Range<Int> = 0..<0
    private var hasher: DigestHasher?
    /// Hashes a copy of the buffer while the consumer reads it.
    private var hashing: BlockingThread.Pending<DigestHasher>?
    /// The number of bytes consumed.
    package private(set) var position: Int64 = 0
    private var produced: Int64 = 0

    /// Creates a stream that throws `ArchiveError.tooLarge` after `maximum` decompressed bytes.
    ///
    /// `checkCancellation` is called before each buffer is filled.
    package init(
        _ source: any ByteSource, _ form: Form = .detected, maximum: Int64 = ArchiveStream.bytesMax,
        checkCancellation: @escaping () throws -> Void = {}
    ) {
        self.checkCancellation = checkCancellation
        decompressor = ArchiveDecompressor(source, isPlain: form == .plain)
        hasher = form == .hashed ? DigestHasher() : nil
        self.maximum = maximum
    }

    deinit {
        waitForHash()
        buffer.deallocate()
    }

    /// Peeks at up to `count` bytes.
    ///
    /// It must be called before any bytes are consumed.
    package func start(_ count: Int) throws -> [UInt8] {
        precondition(
            position == 0 && count <= buffer.count,
            "the first \(count) bytes are asked for at byte \(position); \(buffer.count) fit")
        // Decompress only these bytes, so that corruption after them causes no error yet.
        while available.count < count {
            let filled = try fill(available.count..<count)
            guard filled > 0 else { break }
            available = 0..<available.count + filled
        }
        return Array(buffer[available].prefix(count))
    }

    /// Passes between 1 and `count` bytes to `body`; returns false at the end.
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

    /// Decompresses into a range of the buffer; returns the byte count, which is 0 at the end.
    private func fill(_ range: Range<Int>) throws -> Int {
        try checkCancellation()
        let part = UnsafeMutableRawBufferPointer(rebasing: buffer[range])
        let filled = try decompressor.read(into: part)
        produced += Int64(filled)
        guard produced <= maximum else { throw ArchiveError.tooLarge(maximum: maximum) }
        waitForHash()
        let bytes = UnsafeRawBufferPointer(rebasing: part[..<filled])
        if let hasher, filled >= Self.backgroundHashBytesMin {
            hashing = BlockingThread.compute { [copy = Array(bytes)] in
                var next = hasher
                copy.withUnsafeBytes { next.update($0) }
                return next
            }
        } else {
            hasher?.update(bytes)
        }
        return filled
    }

    private func waitForHash() { if let pending = hashing.take() { hasher = pending.wait() } }

    /// Passes exactly `count` bytes to `body`, in pieces.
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

    /// Reads exactly `count` bytes; the caller must bound `count`.
    func bytes(_ count: Int) throws -> [UInt8] {
        var bytes: [UInt8] = []
        bytes.reserveCapacity(count)
        try read(Int64(count)) { bytes.append(contentsOf: $0) }
        return bytes
    }

    /// Reads to the end, which detects corrupt compressed data after the last entry.
    package func finish() throws {
        while try take(atMost: .max, { _ in }) {}
    }

    /// Reads to the end and returns the digest of a `hashed` stream.
    package func digest() throws -> Digest {
        try finish()
        guard let hasher else { preconditionFailure("a stream of \(position) bytes that was not hashed") }
        return hasher.finish()
    }
}

/// A sequential source of bytes.
package protocol ByteSource: Sendable {
    /// Reads into `buffer` and returns the byte count, which is 0 only at the end.
    ///
    /// It may block.
    func read(into buffer: UnsafeMutableRawBufferPointer) throws -> Int
}

extension OpenFile: ByteSource {}
