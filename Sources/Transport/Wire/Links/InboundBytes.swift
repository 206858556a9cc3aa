internal import UVLoop

/// Buffers a socket's unprocessed bytes in one block.
///
/// It holds no block while empty, so idle links cost no memory.
struct InboundBytes {
    private let pool: BlockPool
    private var block: ByteBlock?
    private var start = 0
    private var end = 0

    init(pool: BlockPool) { self.pool = pool }

    var count: Int { end - start }
    /// Whether bytes must be consumed before the next read.
    var isFull: Bool { block.map { end == $0.capacity && start == 0 } ?? false }

    /// Returns memory for the next read, which is not empty unless `isFull`.
    mutating func readBuffer() -> ReadBuffer {
        guard let block else {
            let fresh = pool.take()
            block = fresh
            return ReadBuffer(fresh, from: 0)
        }
        // Compact only when little room is left: that costs a copy, but a long record may need the whole block.
        if start > 0, block.capacity - end < block.capacity / 4 {
            block.start.update(from: block.start + start, count: count)
            end -= start
            start = 0
        }
        return ReadBuffer(block, from: end)
    }

    /// Records that `count` bytes were read into the last `readBuffer`.
    mutating func filled(_ count: Int) {
        end += count
        dropIfEmpty()
    }

    /// Removes and returns `count` bytes, which must be available.
    mutating func take(_ count: Int) -> [UInt8] {
        guard let block else { return [] }
        let bytes = [UInt8](block.bytes(start..<start + count))
        start += count
        dropIfEmpty()
        return bytes
    }

    /// Returns the plaintext ranges of the complete records at the front, and their total size.
    ///
    /// The size is at most `bytesMax`, unless the first record is longer.
    ///
    /// - Throws: `LinkProtocolError` if a record announces an invalid length.
    func records(bytesMax: Int) throws(LinkProtocolError) -> (texts: [Range<Int>], bytes: Int) {
        guard let block else { return ([], 0) }
        var texts: [Range<Int>] = []
        var position = start
        while end - position >= RecordCipher.lengthBytes {
            let length = Int(
                FrameReader.number(block.bytes(position..<position + RecordCipher.lengthBytes), at: 0, bytes: 4))
            guard RecordCipher.ciphertextBytes.contains(length) else {
                throw .violation("a record of \(length) bytes")
            }
            let after = position + RecordCipher.lengthBytes + length
            guard after <= end, texts.isEmpty || after - start <= bytesMax else { break }
            let text = position + RecordCipher.lengthBytes
            texts.append(text..<text + length - (RecordCipher.overhead - RecordCipher.lengthBytes))
            position = after
        }
        return (texts, position - start)
    }

    /// Detaches the block with its first `bytes` bytes; the remainder moves to another block.
    mutating func detach(_ bytes: Int) -> (block: ByteBlock, end: Int)? {
        guard let taken = block else { return nil }
        let boundary = start + bytes
        let rest = end - boundary
        if rest > 0 {
            let fresh = pool.take()
            fresh.start.update(from: taken.start + boundary, count: rest)
            block = fresh
        } else {
            block = nil
        }
        start = 0
        end = rest
        return (taken, boundary)
    }

    private mutating func dropIfEmpty() {
        guard start == end, let block else { return }
        pool.recycle(block)
        self.block = nil
        start = 0
        end = 0
    }
}

/// A pool of equal-sized blocks, which spares bulk transfers constant page faults.
///
/// It is confined to the event loop's thread.
package final class BlockPool {
    private let blockBytes: Int
    private let keptMax: Int
    private var free: [ByteBlock] = []

    package init(blockBytes: Int = WireLimits.blockBytes, keptMax: Int = WireLimits.keptBlocksMax) {
        self.blockBytes = blockBytes
        self.keptMax = keptMax
    }

    func take() -> ByteBlock { free.popLast() ?? ByteBlock(capacity: blockBytes) }

    func recycle(_ block: ByteBlock) {
        guard free.count < keptMax else { return }
        free.append(block)
    }
}
