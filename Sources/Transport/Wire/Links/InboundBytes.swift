internal import UVLoop

/// Buffers a socket's unprocessed bytes in one block.
///
/// It holds no block while empty, so idle links cost no memory.
struct InboundBytes {
    private let pool: BlockPool
    private var block: ByteBlock?
    private var range: Range<Int> = 0..<0

    init(pool: BlockPool) { self.pool = pool }

    /// Whether bytes must be consumed before the next read.
    var isFull: Bool { range.upperBound == block?.capacity }

    /// Returns memory for the next read; do not call it while `isFull`.
    mutating func readBuffer() -> ReadBuffer {
        if let block { return ReadBuffer(block, from: range.upperBound) }
        let fresh = pool.take()
        block = fresh
        // Only one batch is read, so that its plaintext fits a block together with what earlier batches have left.
        let start = fresh.capacity - WireLimits.batchBytesMax
        range = start..<start
        return ReadBuffer(fresh, from: start)
    }

    /// Records that `count` bytes were read into the last `readBuffer`.
    mutating func filled(_ count: Int) {
        range = range.lowerBound..<range.upperBound + count
        dropIfEmpty()
    }

    /// Passes the bytes to `body`, and keeps those that it leaves; returns nil if there are none.
    mutating func consume<Value>(_ body: (inout UnsafeRawBufferPointer) throws -> Value?) rethrows -> Value? {
        guard let block, !range.isEmpty else { return nil }
        var bytes = block.bytes(range)
        let value = try body(&bytes)
        range = range.suffix(bytes.count)
        dropIfEmpty()
        return value
    }

    /// Removes the block with all bytes, if there are any.
    mutating func detach() -> (block: ByteBlock, range: Range<Int>)? {
        guard !range.isEmpty, let taken = block.take() else { return nil }
        return (taken, range)
    }

    private mutating func dropIfEmpty() {
        if range.isEmpty, let empty = block.take() { pool.recycle(empty) }
    }
}

/// A pool of equal-sized blocks, which spares bulk transfers constant page faults.
///
/// It is confined to the event loop's thread.
package final class BlockPool {
    private var free: [ByteBlock] = []

    package init() {}

    func take() -> ByteBlock { free.popLast() ?? ByteBlock(capacity: WireLimits.blockBytes) }

    func recycle(_ block: ByteBlock) {
        guard free.count < WireLimits.keptBlocksMax else { return }
        free.append(block)
    }
}
