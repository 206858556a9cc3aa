internal import ClusterModel
internal import OCI

extension ByteWriter {
    mutating func append(_ digest: Digest) { append(contentsOf: digest.bytes) }

    /// Appends a time or a size, which is never negative.
    mutating func append(number: Int64) { append(UInt64(clamping: number)) }

    mutating func append<Element>(list: [Element], _ each: (inout ByteWriter, Element) -> Void) {
        appendVarint(list.count)
        for element in list { each(&self, element) }
    }
}

extension ByteReader {
    /// The default limit keeps sums of seconds and of sizes from overflowing.
    mutating func readNumber(limit: Int64 = 1 << 42) throws -> Int64 {
        let number = try read(UInt64.self)
        guard number <= limit else { throw CodecError.outOfRange(field: "number") }
        return Int64(number)
    }

    mutating func readList<Element>(_ each: (inout ByteReader) throws -> Element) throws -> [Element] {
        var list: [Element] = []
        for _ in 0..<(try readVarint("count", limit: remaining)) { list.append(try each(&self)) }
        return list
    }
}
