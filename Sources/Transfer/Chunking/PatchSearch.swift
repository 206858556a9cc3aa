/// Finds the matches of a pack in its base and in itself, so that zstd only has to encode them.
///
/// With a table large enough for a base, zstd's own search misses the CPU cache at every byte and takes twice as long.
/// A rebuilt program mostly continues at the distance of its last long match in the base, so that distance is tried
/// before any table. Table entries store extra hash bits next to the position, which avoids reading most false
/// candidates.
package struct PatchSearch: ~Copyable {
    /// A run of literal bytes followed by a repetition of earlier bytes.
    package struct Match: Sendable, Hashable {
        package var literals: Int
        /// At least `lengthMin`; 0 marks the end of a block.
        package var length: Int
        /// The distance back to the repeated bytes, which may overlap the match; 0 at the end of a block.
        package var distance: Int
    }

    /// zstd's largest block size (RFC 8878 §3.1.1.2.4).
    ///
    /// No match crosses a block boundary.
    package static let blockBytes = 128 << 10
    /// The length of the shortest match.
    package static let lengthMin = 4

    /// The number of bits in a position within base and pack.
    private static let positionBits: UInt32 = 25
    /// The base is indexed at this stride.
    ///
    /// Half the stride gives 1% smaller patches and takes 10% longer.
    private static let baseStride = 16
    /// A match of this length in the base sets the expected distance of the following data.
    private static let shiftBytesMin = 16
    /// No match starts in the last bytes of a block, so that whole words can be read ahead.
    private static let marginBytes = 16

    /// Positions in the base and of earlier matches, by their first eight bytes.
    private let far = Table(bits: 19)
    /// Recent positions in the pack, by their first six bytes.
    ///
    /// This table fits into the CPU cache.
    private let near = Table(bits: 15)
    /// Distances of the last match, and of the last long one in the base.
    private var (last, shift) = (0, 0)

    package init() {}

    deinit {
        far.entries.deallocate()
        near.entries.deallocate()
    }

    /// Returns the maximum number of matches in a pack of `count` bytes, including end-of-block markers.
    package static func matchesMax(in count: Int) -> Int { count / lengthMin + count / blockBytes + 1 }

    /// Calls `found` with each match in order.
    ///
    /// `bytes` holds `baseBytes` bytes of the base followed by the pack.
    ///
    /// The base must not be empty, and the total must be less than 32 MiB.
    package mutating func run(_ bytes: UnsafeRawBufferPointer, baseBytes: Int, found: (Match) -> Void) {
        precondition(
            baseBytes > 0 && baseBytes <= bytes.count && bytes.count < 1 << Self.positionBits,
            "a base of \(baseBytes) in \(bytes.count) bytes")
        guard let start = bytes.baseAddress else { return }
        far.clear()
        near.clear()
        for position in stride(from: 0, through: baseBytes - 8, by: Self.baseStride) {
            far.insert(position, Self.farHash(start + position))
        }
        last = 1
        shift = baseBytes
        for block in stride(from: baseBytes, to: bytes.count, by: Self.blockBytes) {
            search(block..<min(bytes.count, block + Self.blockBytes), of: start, baseBytes, found)
        }
    }

    private mutating func search(
        _ block: Range<Int>, of bytes: UnsafeRawPointer, _ baseBytes: Int, _ found: (Match) -> Void
    ) {
        var (done, position) = (block.lowerBound, block.lowerBound)
        while position < block.upperBound - Self.marginBytes {
            guard let (hit, distance) = candidate(at: position, of: bytes) else {
                // Skip faster through data without matches.
                position += 1 + (position - done) >> 6
                continue
            }
            let end = hit + Self.equalBytes(bytes + hit, bytes + hit - distance, atMost: block.upperBound - hit)
            var start = hit
            while start > done, start > distance,
                Self.byte(bytes + start - 1) == Self.byte(bytes + start - 1 - distance)
            {
                start -= 1
            }
            found(Match(literals: start - done, length: end - start, distance: distance))
            last = distance
            if end - start >= Self.shiftBytesMin, start - distance < baseBytes { shift = distance }
            done = end
            position = end
            guard end < block.upperBound - Self.marginBytes else { break }
            near.insert(end - 2, Self.nearHash(bytes + end - 2))
            far.insert(start, Self.farHash(bytes + start))
        }
        found(Match(literals: block.upperBound - done, length: 0, distance: 0))
    }

    /// Finds a match of at least `lengthMin` bytes at `position` or one byte later, trying the cheapest distances
    /// first.
    @inline(__always)
    private func candidate(at position: Int, of bytes: UnsafeRawPointer) -> (position: Int, distance: Int)? {
        let here = bytes + position
        let (farHash, nearHash) = (Self.farHash(here), Self.nearHash(here))
        let (farPosition, nearPosition) = (far.position(farHash), near.position(nearHash))
        near.insert(position, nearHash)
        if Self.half(here + 1) == Self.half(here + 1 - last) { return (position + 1, last) }
        if Self.half(here) == Self.half(here - shift) { return (position, shift) }
        if farPosition < position, Self.word(here) == Self.word(bytes + farPosition) {
            return (position, position - farPosition)
        }
        if nearPosition < position, Self.half(here) == Self.half(bytes + nearPosition) {
            return (position, position - nearPosition)
        }
        return nil
    }

    @inline(__always)
    private static func equalBytes(_ left: UnsafeRawPointer, _ right: UnsafeRawPointer, atMost limit: Int) -> Int {
        var count = 0
        while count &+ 8 <= limit {
            let difference = word(left + count) ^ word(right + count)
            if difference != 0 { return count &+ difference.trailingZeroBitCount >> 3 }
            count &+= 8
        }
        while count < limit, byte(left + count) == byte(right + count) { count += 1 }
        return count
    }

    private static func byte(_ bytes: UnsafeRawPointer) -> UInt8 { bytes.load(as: UInt8.self) }
    private static func half(_ bytes: UnsafeRawPointer) -> UInt32 { bytes.loadUnaligned(as: UInt32.self) }
    private static func word(_ bytes: UnsafeRawPointer) -> UInt64 { bytes.loadUnaligned(as: UInt64.self).littleEndian }

    /// Fibonacci hashing: the factor is 2⁶⁴ divided by the golden ratio.
    private static func hash(_ word: UInt64) -> UInt32 { UInt32((word &* 0x9e37_79b9_7f4a_7c15) >> 32) }
    private static func farHash(_ bytes: UnsafeRawPointer) -> UInt32 { hash(word(bytes)) }
    private static func nearHash(_ bytes: UnsafeRawPointer) -> UInt32 { hash(word(bytes) << 16) }

    /// The last position of each hash.
    ///
    /// The high bits of the hash select the entry; its low bits are stored above the position.
    private struct Table {
        let entries: UnsafeMutablePointer<UInt32>
        private let bits: UInt32

        init(bits: UInt32) {
            self.bits = bits
            entries = .allocate(capacity: 1 << bits)
        }

        func clear() { entries.initialize(repeating: 0, count: 1 << bits) }

        func insert(_ position: Int, _ hash: UInt32) {
            entries[Int(hash &>> (32 &- bits))] = hash << positionBits | UInt32(truncatingIfNeeded: position)
        }

        /// Returns an out-of-range position if the entry belongs to a hash with different low bits.
        func position(_ hash: UInt32) -> Int { Int(entries[Int(hash &>> (32 &- bits))] ^ (hash << positionBits)) }
    }
}
