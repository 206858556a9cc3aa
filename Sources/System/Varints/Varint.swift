/// Why bytes are no unsigned LEB128 number.
@usableFromInline package enum VarintError: Error {
    case truncated, tooLarge, notShortest
}

/// Unsigned LEB128 numbers, as in protobuf: seven bits per byte, least significant first.
extension [UInt8] {
    @inlinable package mutating func append(varint number: UInt64) {
        var rest: UInt64 = number
        while rest >= 0x80 {
            append(UInt8(truncatingIfNeeded: rest) | 0x80)
            rest >>= 7
        }
        append(UInt8(rest))
    }

    /// Reads a number in its shortest form that ends before `end`, and advances `position`.
    @inlinable package func varint(at position: inout Int, before end: Int) throws(VarintError) -> UInt64 {
        var number: UInt64 = 0
        var shift: UInt64 = 0
        while position < end {
            let byte: UInt8 = self[position]
            position += 1
            guard shift < 63 || byte <= 1 else { throw .tooLarge }
            guard byte != 0 || shift == 0 else { throw .notShortest }
            number |= UInt64(byte & 0x7F) << shift
            if byte < 0x80 { return number }
            shift += 7
        }
        throw .truncated
    }
}
