internal import ClusterModel

/// A Bloom filter over hashes; `bits` holds 8 positions per byte, least significant first.
package struct BloomFilter: Hashable, Sendable {
    package static let functionsMax = 24

    /// The number of hash functions, 1...24.
    package let functions: Int
    package let bits: [UInt8]

    package init(functions: Int, bits: [UInt8]) {
        self.functions = functions
        self.bits = bits
    }

    /// Creates the smallest filter of these hashes that meets `rate`.
    package init(of hashes: some Collection<UInt64>, rate: FalseHitRate) {
        functions = Self.functions(for: rate)
        var bits = [UInt8](repeating: 0, count: Self.byteCount(keys: hashes.count, rate: rate))
        for hash in hashes {
            var probe = BloomProbe(hash: hash, bits: bits.count * 8)
            for _ in 0..<functions {
                let bit = probe.next()
                bits[bit >> 3] |= 1 << UInt8(bit & 7)
            }
        }
        self.bits = bits
    }

    package func mayContain(_ hash: UInt64) -> Bool {
        guard !bits.isEmpty else { return false }
        var probe = BloomProbe(hash: hash, bits: bits.count * 8)
        for _ in 0..<functions {
            let bit = probe.next()
            if bits[bit >> 3] & (1 << UInt8(bit & 7)) == 0 { return false }
        }
        return true
    }

    /// Returns the optimal number of hash functions, k = log2(1/ε).
    static func functions(for rate: FalseHitRate) -> Int {
        min(functionsMax, max(1, Int(Logarithms.binary(Double(rate.oneIn)).rounded())))
    }

    /// Returns the filter size for a number of keys.
    ///
    /// From (1 − e^(−kn/m))^k = ε follows m = −kn / ln(1 − ε^(1/k)). One percent is added, because a page-sized filter
    /// is fuller than the mean half of the time.
    static func byteCount(keys: Int, rate: FalseHitRate) -> Int {
        guard keys > 0 else { return 0 }
        let k = Double(functions(for: rate))
        let root = Logarithms.exponential(-Logarithms.natural(Double(rate.oneIn)) / k)
        let bits = -k * Double(keys) / Logarithms.natural(1 - root)
        return Int((bits * 1.01 / 8).rounded(.up))
    }
}

/// The bit positions of one hash, drawn independently from a SplitMix64 sequence.
///
/// Double hashing (Kirsch, Mitzenmacher 2006) would raise the false hit rate of page-sized filters.
struct BloomProbe {
    private var state: UInt64
    private let bits: UInt64

    init(hash: UInt64, bits: Int) {
        state = hash
        self.bits = UInt64(bits)
    }

    mutating func next() -> Int {
        state &+= 0x9E37_79B9_7F4A_7C15
        return Int(SplitMix64.mix(state).multipliedFullWidth(by: bits).high)
    }
}
