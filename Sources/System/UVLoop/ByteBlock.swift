/// A buffer that passes between the socket, the cipher and the multiplexer, with one owner at a time.
// @unchecked: only the current owner accesses the bytes; ownership moves through the loop's queue or libuv's.
package final class ByteBlock: @unchecked Sendable {
    package let start: UnsafeMutablePointer<UInt8>
    package let capacity: Int

    package init(capacity: Int) {
        start = .allocate(capacity: capacity)
        self.capacity = capacity
    }

    deinit { start.deallocate() }

    /// Returns a range of the block.
    package func bytes(_ range: Range<Int>) -> UnsafeRawBufferPointer {
        precondition(range.upperBound <= capacity, "bytes \(range) of a block of \(capacity)")
        return UnsafeRawBufferPointer(start: start + range.lowerBound, count: range.count)
    }
}

/// Caller-owned memory for the next read; libuv may write to it until the read callback.
// @unchecked: provided and filled on the loop's thread.
package struct ReadBuffer: @unchecked Sendable {
    package let start: UnsafeMutablePointer<UInt8>
    package let count: Int

    /// Uses the rest of a block from `offset`, which must not be empty.
    package init(_ block: ByteBlock, from offset: Int) {
        precondition(offset < block.capacity, "no space in a block of \(block.capacity) from \(offset)")
        start = block.start + offset
        count = block.capacity - offset
    }
}
