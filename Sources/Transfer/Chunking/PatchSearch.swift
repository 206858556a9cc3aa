/// Finds the bytes of a pack that its base or the pack itself has had before; zstd only codes the matches.
///
/// zstd's own search, in a table large enough for a base, waits for memory at every byte and takes twice as long.
/// A rebuilt program mostly goes on at the distance of its last long match in the base, so that distance is tried before any
/// table. A table's entry has spare bits of the hash beside the place, so that few wrong candidates are read.
package struct PatchSearch: ~Copyable {
    /// Bytes that are new, and behind them bytes that repeat earlier ones.
    package struct Match: Sendable, Hashable {
        package var literals: Int
        /// At least `lengthMin`; 0 marks the end of a block.
        package var length: Int
        /// How far back the earlier bytes begin, which may overlap the match; 0 at the end of a block.
        package var distance: Int
    }

    /// No match leads out of a block of the pack: zstd's largest block (RFC 8878 §3.1.1.2.4).
    package static let blockBytes = 128 << 10
    /// Bytes of the shortest match.
    package static let lengthMin = 4

    /// Bits of a place in base and pack together.
    private static let positionBits: UInt32 = 25
    /// The base is noted at every so many bytes; half of that gives 1 % shorter patches in a tenth more time.
    private static let baseStride = 16
    /// A match in the base of this length shows how far the pack's bytes have moved.
    private static let shiftBytesMin = 16
    /// No match begins in the last bytes of a block, so that words can be read ahead of a place.
    private static let marginBytes = 16

    /// Places of the base and of earlier matches, by their first eight bytes.
    private let far = Table(bits: 19)
    /// Recent places of the pack, by their first six bytes; it fits into the processor's cache.
    private let near = Table(bits: 15)
    /// Distances of the last match, and of the last long one in the base.
    private var (last, shift) = (0, 0)

    package init() {}

    deinit {
        far.entries.deallocate()
        near.entries.deallocate()
    }

    /// The most matches that a pack of `count` bytes has, with the ends of its blocks.
    package static func matchesMax(in count: Int) -> Int { count / lengthMin + count / blockBytes + 1 }

    /// Tells `found` the matches of a pack in their order; `bytes` are `baseBytes` bytes of the base and then the pack.
    ///
    /// The base must not be empty, and both together must be shorter than 32 MiB.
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
        (last, shift) = (1, baseBytes)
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
                // Longer steps through bytes that repeat nothing.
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
            (done, position) = (end, end)
            guard end < block.upperBound - Self.marginBytes else { break }
            near.insert(end - 2, Self.nearHash(bytes + end - 2))
            far.insert(start, Self.farHash(bytes + start))
        }
        found(Match(literals: block.upperBound - done, length: 0, distance: 0))
    }

    /// Where at least `lengthMin` bytes repeat, at `place` or one byte on; the distances that are cheapest to code come first.
    @inline(__always)
    private func candidate(at position: Int, of bytes: UnsafeRawPointer) -> (position: Int, distance: Int)? {
        let here = bytes + position
        let (farHash, nearHash) = (Self.farHash(here), Self.nearHash(here))
        let (farPosition, nearPosition) = (far.position(farHash), near.position(nearHash))
        near.insert(position, nearHash)
        if Self.half(here + 1) == Self.half(here + 1 - last) { return (position + 1, last) }
        if Self.half(here) == Self.half(here - shift) { return (position, shift) }
        if farPosition < position, Self.word(here) == Self.word(bytes + farPosition) { return (position, position - farPosition) }
        if nearPosition < position, Self.half(here) == Self.half(bytes + nearPosition) { return (position, position - nearPosition) }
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

    /// The last place of each hash: the hash's high bits choose the entry, and its low bits stand above the place.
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

        /// Beyond every place if the entry is of a hash with other low bits.
        func position(_ hash: UInt32) -> Int { Int(entries[Int(hash &>> (32 &- bits))] ^ (hash << positionBits)) }
    }
}
