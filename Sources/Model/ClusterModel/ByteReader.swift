internal import GoFormats
package import OCI
internal import Varints

/// A failure to decode a peer message.
package enum CodecError: Error, Hashable, Sendable {
    /// The message ends inside a field.
    case truncated
    /// The message has data after its last field.
    case trailingBytes
    /// A length, count or number exceeds the field's limit.
    case outOfRange(field: String)
    /// A field has an invalid value.
    case invalid(field: String)
}

/// Decodes a peer message.
///
/// Every read is bounds-checked, and a declared length alone never causes an allocation.
package struct ByteReader: Sendable {
    /// The maximum length of a host: an IPv6 address with a zone.
    package static let hostBytesMax = 63

    private let bytes: [UInt8]
    package private(set) var position: Int
    private let end: Int

    package init(_ bytes: [UInt8], from position: Int = 0) {
        self.bytes = bytes
        self.position = min(position, bytes.count)
        end = bytes.count
    }

    private init(_ bytes: [UInt8], from position: Int, to end: Int) {
        self.bytes = bytes
        self.position = position
        self.end = end
    }

    package var remaining: Int { end - position }

    // There is one function per width, because unspecialized generic arithmetic would dominate the cost of a datagram.

    /// Reads one byte.
    package mutating func read(_ type: UInt8.Type = UInt8.self) throws(CodecError) -> UInt8 {
        guard remaining >= 1 else { throw .truncated }
        defer { position += 1 }
        return bytes[position]
    }

    /// Reads two bytes, big-endian.
    package mutating func read(_ type: UInt16.Type = UInt16.self) throws(CodecError) -> UInt16 {
        guard remaining >= 2 else { throw .truncated }
        defer { position += 2 }
        return UInt16(bytes[position]) << 8 | UInt16(bytes[position + 1])
    }

    /// Reads four bytes, big-endian.
    package mutating func read(_ type: UInt32.Type = UInt32.self) throws(CodecError) -> UInt32 {
        UInt32(truncatingIfNeeded: try readWord(width: 4))
    }

    /// Reads eight bytes, big-endian.
    package mutating func read(_ type: UInt64.Type = UInt64.self) throws(CodecError) -> UInt64 {
        try readWord(width: 8)
    }

    private mutating func readWord(width: Int) throws(CodecError) -> UInt64 {
        guard remaining >= width else { throw .truncated }
        var value: UInt64 = 0
        for index in position..<position + width { value = value << 8 | UInt64(bytes[index]) }
        position += width
        return value
    }

    /// Reads exactly `count` bytes, or throws `.truncated` without consuming any.
    package mutating func read(count: Int) throws(CodecError) -> [UInt8] {
        guard count >= 0, remaining >= count else { throw .truncated }
        defer { position += count }
        return [UInt8](bytes[position..<position + count])
    }

    /// Reads a LEB128 number of at most `limit`, which must be in its shortest form.
    package mutating func readVarint(_ field: String, limit: Int) throws(CodecError) -> Int {
        let value: UInt64
        do { value = try bytes.varint(at: &position, before: end) } catch {
            throw error == .truncated
                ? .truncated : error == .tooLarge ? .outOfRange(field: field) : .invalid(field: field)
        }
        guard value <= limit else { throw .outOfRange(field: field) }
        return Int(value)
    }

    /// Reads a length-prefixed block of at most `limit` bytes.
    package mutating func readBlock(_ field: String, limit: Int) throws(CodecError) -> [UInt8] {
        try read(count: readVarint(field, limit: limit))
    }

    /// Skips the next length-prefixed block and returns a reader for it.
    package mutating func readNested(_ field: String, limit: Int) throws(CodecError) -> ByteReader {
        let count = try readVarint(field, limit: limit)
        guard remaining >= count else { throw .truncated }
        defer { position += count }
        return ByteReader(bytes, from: position, to: position + count)
    }

    /// Reads UTF-8 text of at most `limit` bytes, without control characters.
    package mutating func readText(_ field: String, limit: Int) throws(CodecError) -> String {
        let block = try readBlock(field, limit: limit)
        guard !block.contains(where: { $0 < 0x20 || $0 == 0x7F }), let text = String(validating: block, as: UTF8.self)
        else { throw .invalid(field: field) }
        return text
    }

    /// Reads the bytes of a digest.
    package mutating func readDigest() throws(CodecError) -> Digest {
        guard let digest = Digest(bytes: try read(count: Digest.byteCount)) else { throw .truncated }
        return digest
    }

    /// Reads a host and a port.
    ///
    /// Rejects characters that occur in neither host names nor IP addresses.
    package mutating func readAddress() throws(CodecError) -> PeerAddress {
        let host = try readText("host", limit: Self.hostBytesMax)
        guard !host.isEmpty, host.isAlphanumeric(or: ".:%-_") else { throw .invalid(field: "host") }
        return PeerAddress(host: host, port: try read())
    }

    /// Throws unless all bytes have been read.
    package func finish() throws(CodecError) {
        guard remaining == 0 else { throw .trailingBytes }
    }
}
