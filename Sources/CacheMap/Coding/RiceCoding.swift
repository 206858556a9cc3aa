/// Encodes ascending numbers as Golomb-Rice coded gaps (Rice 1979): a unary quotient and `parameter` low bits.
///
/// A page of hashes in this encoding is a compressed Bloom filter with one function (Mitzenmacher 2002). It takes
/// log2(1/ε) + 1.5 bits per key.
enum RiceCoding {
    static let parameterMax = 31

    /// Returns the optimal parameter for geometric gaps of mean `mean`, and the resulting bits per number.
    static func best(mean: Double) -> (parameter: Int, bits: Double) {
        var best = (parameter: 0, bits: Double.infinity)
        for parameter in 0...parameterMax {
            let step = Double(UInt64(1) << UInt64(parameter))
            // A geometric gap with mean m has E[⌊gap / s⌋] = q / (1 − q) with q = e^(−s/m); one bit ends the unary part.
            let miss = Logarithms.exponential(-step / max(mean, 1e-9))
            let bits = Double(parameter) + 1 / (1 - miss)
            if bits < best.bits { best = (parameter, bits) }
        }
        return best
    }

    /// Encodes strictly ascending numbers, the first one as its distance from `base`.
    static func encode(_ values: some Sequence<UInt32>, base: UInt32, parameter: Int) -> [UInt8] {
        var writer = BitWriter(capacity: 1_200)
        var next = UInt64(base)
        for value in values {
            let gap = UInt64(value) - next
            writer.appendUnary(Int(gap >> UInt64(parameter)))
            if parameter > 0 { writer.append(UInt32(truncatingIfNeeded: gap), width: parameter) }
            next = UInt64(value) + 1
        }
        return writer.finished()
    }

    /// Decodes `count` numbers in `base`..<`end`; returns nil unless the bytes contain exactly these.
    static func decode(_ bytes: [UInt8], count: Int, base: UInt32, end: UInt64, parameter: Int) -> [UInt32]? {
        // Each number takes at least its low bits and one more.
        guard (0...parameterMax).contains(parameter), count * (parameter + 1) <= bytes.count * 8 else { return nil }
        var reader = BitReader(bytes)
        var values: [UInt32] = []
        values.reserveCapacity(count)
        var next = UInt64(base)
        for _ in 0..<count {
            guard let quotient = reader.readUnary(), let low = reader.read(width: parameter) else { return nil }
            let value = next + UInt64(quotient) << UInt64(parameter) + UInt64(low)
            guard value < end, value <= UInt64(UInt32.max) else { return nil }
            values.append(UInt32(value))
            next = value + 1
        }
        return reader.isAtEnd ? values : nil
    }
}

/// Appends bits, most significant first.
struct BitWriter: Sendable {
    private(set) var bytes: [UInt8] = []
    private var gathered: UInt64 = 0
    private var count = 0

    init(capacity: Int = 0) { bytes.reserveCapacity(capacity) }

    /// Appends the low `width` bits of `value`; `width` is at most 32.
    mutating func append(_ value: UInt32, width: Int) {
        gathered = gathered << UInt64(width) | UInt64(value) & ((1 << UInt64(width)) - 1)
        count += width
        drain()
    }

    /// Appends `length` ones and a zero.
    mutating func appendUnary(_ length: Int) {
        var rest = length
        while rest >= 24 {
            append(0xFF_FFFF, width: 24)
            rest -= 24
        }
        append((1 << UInt32(rest + 1)) - 2, width: rest + 1)
    }

    /// Returns the bytes written so far, with the last one padded with zeros.
    func finished() -> [UInt8] {
        count == 0 ? bytes : bytes + [UInt8(truncatingIfNeeded: gathered << UInt64(8 - count))]
    }

    private mutating func drain() {
        while count >= 8 {
            count -= 8
            bytes.append(UInt8(truncatingIfNeeded: gathered >> UInt64(count)))
        }
    }
}

/// Reads bits, most significant first; reads return nil at the end.
struct BitReader: Sendable {
    private let bytes: [UInt8]
    private var position = 0

    init(_ bytes: [UInt8]) { self.bytes = bytes }

    var remaining: Int { bytes.count * 8 - position }

    /// The next `width` bits, at most 32.
    mutating func read(width: Int) -> UInt32? {
        guard remaining >= width else { return nil }
        var value: UInt64 = 0
        var missing = width
        while missing > 0 {
            let inside = position & 7
            let some = min(8 - inside, missing)
            let piece = (bytes[position >> 3] << UInt8(inside)) >> UInt8(8 - some)
            value = value << UInt64(some) | UInt64(piece)
            position += some
            missing -= some
        }
        return UInt32(truncatingIfNeeded: value)
    }

    /// The number of ones before the next zero.
    mutating func readUnary() -> Int? {
        var length = 0
        while position < bytes.count * 8 {
            let inside = position & 7
            let rest = bytes[position >> 3] << UInt8(inside)
            let ones = min((~rest).leadingZeroBitCount, 8 - inside)
            length += ones
            position += ones
            if ones < 8 - inside {
                position += 1
                return length
            }
        }
        return nil
    }

    /// Whether only zero padding of the last byte remains.
    var isAtEnd: Bool {
        guard remaining < 8 else { return false }
        var rest = self
        return rest.read(width: remaining) == 0
    }
}
