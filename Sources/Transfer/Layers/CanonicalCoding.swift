internal import OCI
internal import Varints

/// Writes numbers and byte strings in the only encoding that `CanonicalReader` accepts.
struct CanonicalWriter {
    private(set) var bytes: [UInt8] = []

    mutating func append(_ byte: UInt8) { bytes.append(byte) }
    mutating func append(_ content: some Collection<UInt8>) { bytes.append(contentsOf: content) }
    mutating func append(number: UInt64) { bytes.append(varint: number) }

    /// Zigzag, so that small negative numbers are short.
    mutating func append(signed: Int64) { append(number: UInt64(bitPattern: (signed << 1) ^ (signed >> 63))) }

    mutating func append(counted content: some Collection<UInt8>) {
        append(number: UInt64(content.count))
        append(content)
    }
}

/// Reads what `CanonicalWriter` wrote; every length is checked before anything is allocated.
struct CanonicalReader {
    private let bytes: [UInt8]
    private(set) var position = 0

    init(_ bytes: [UInt8]) { self.bytes = bytes }

    var remaining: Int { bytes.count - position }

    mutating func byte() throws(ManifestError) -> UInt8 {
        guard position < bytes.count else { throw .truncated(atByte: position) }
        defer { position += 1 }
        return bytes[position]
    }

    mutating func take(_ count: Int) throws(ManifestError) -> ArraySlice<UInt8> {
        guard count <= remaining else { throw .truncated(atByte: bytes.count) }
        defer { position += count }
        return bytes[position..<position + count]
    }

    mutating func number(atMost maximum: UInt64 = .max) throws(ManifestError) -> UInt64 {
        let start = position
        let result: UInt64
        do { result = try bytes.varint(at: &position, before: bytes.count) } catch {
            switch error {
            case .truncated: throw .truncated(atByte: position)
            case .tooLarge: throw .notCanonical("a number has more than 64 bits", atByte: start)
            case .notShortest: throw .notCanonical("a number is not in its shortest form", atByte: start)
            }
        }
        guard result <= maximum else { throw .limit("a number", value: result, maximum: maximum) }
        return result
    }

    mutating func signed() throws(ManifestError) -> Int64 {
        let folded = try number()
        return Int64(bitPattern: folded >> 1) ^ -Int64(bitPattern: folded & 1)
    }

    mutating func digest() throws(ManifestError) -> Digest {
        guard let digest = Digest(bytes: try take(Digest.byteCount)) else { throw .truncated(atByte: position) }
        return digest
    }

    mutating func counted(atMost maximum: Int) throws(ManifestError) -> [UInt8] {
        let count = Int(try number(atMost: UInt64(maximum)))
        return [UInt8](try take(count))
    }
}
