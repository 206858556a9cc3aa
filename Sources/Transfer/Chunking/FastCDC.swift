internal import ClusterModel

/// Content-defined chunking with a gear hash and normalized chunk sizes (Xia et al., "FastCDC", USENIX ATC 2016).
///
/// Cut points survive insertions, so a changed file shares its other chunks with the old version. The hash is `h' = 2h
/// + gear[byte]`, whose upper bits depend on the last 64 bytes. A chunk ends after a byte where the top `bits` bits are
/// zero, with two more bits before the average size and two fewer after it (§3.4, "NC level 2"). These parameters are
/// part of the layer format: changing them changes layer IDs.
package enum FastCDC {
    /// Bytes before this offset are skipped without hashing.
    package static let chunkBytesMin = 16 << 10
    /// A trade-off; other sizes were not measured.
    ///
    /// Smaller chunks need more digests and a larger index. Larger chunks transfer more data after scattered changes.
    package static let chunkBytesAverage = 64 << 10
    package static let chunkBytesMax = 256 << 10

    /// The chunk size parameters.
    struct Sizes: Sendable {
        let minimum: Int
        let average: Int
        let maximum: Int
        let smallMask: UInt64
        let largeMask: UInt64

        /// `average` is a power of two.
        init(minimum: Int, average: Int, maximum: Int) {
            let bits = UInt64(average.trailingZeroBitCount)
            self.minimum = minimum
            self.average = average
            self.maximum = maximum
            smallMask = ~UInt64(0) << (64 - (bits + 2))
            largeMask = ~UInt64(0) << (64 - (bits - 2))
        }
    }

    private static let chunkSizes = Sizes(
        minimum: chunkBytesMin, average: chunkBytesAverage, maximum: chunkBytesMax)

    /// `gear[i]` is output i of SplitMix64 with the seed 0x5065_6572_4275_696C, "PeerBuil".
    static let gear: [UInt64] = {
        var random = SplitMix64(seed: 0x5065_6572_4275_696C)
        return (0..<256).map { _ in random.next() }
    }()

    /// Returns the length of the first chunk of `bytes`, which must not be empty.
    ///
    /// With at least `chunkBytesMax` bytes, the result does not depend on later data.
    package static func firstChunk(of bytes: UnsafeRawBufferPointer) -> Int { first(of: bytes, chunkSizes) }

    /// Returns the length of the first chunk for other size parameters.
    static func first(of bytes: UnsafeRawBufferPointer, _ sizes: Sizes) -> Int {
        let end = min(bytes.count, sizes.maximum)
        guard end > sizes.minimum, let base = bytes.baseAddress else { return end }
        let (smallMask, largeMask) = (sizes.smallMask, sizes.largeMask)
        return gear.withUnsafeBufferPointer { gear in
            guard let table = gear.baseAddress else { return end }
            var hash: UInt64 = 0
            var index = sizes.minimum
            let normal = min(end, sizes.average)
            while index < normal {
                hash = hash &<< 1 &+ table[Int(base.load(fromByteOffset: index, as: UInt8.self))]
                index &+= 1
                if hash & smallMask == 0 { return index }
            }
            while index < end {
                hash = hash &<< 1 &+ table[Int(base.load(fromByteOffset: index, as: UInt8.self))]
                index &+= 1
                if hash & largeMask == 0 { return index }
            }
            return end
        }
    }
}
