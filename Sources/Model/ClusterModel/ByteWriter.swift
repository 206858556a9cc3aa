internal import Varints

/// Encodes a peer message with big-endian integers and varint lengths.
package struct ByteWriter: Sendable {
    package private(set) var bytes: [UInt8] = []

    package init(capacity: Int = 64) { bytes.reserveCapacity(capacity) }

    // There is one function per width, for the same reason as in `ByteReader`.

    /// Appends one byte.
    package mutating func append(_ value: UInt8) { bytes.append(value) }

    /// Appends two bytes, big-endian.
    package mutating func append(_ value: UInt16) { append(UInt64(value), width: 2) }

    /// Appends four bytes, big-endian.
    package mutating func append(_ value: UInt32) { append(UInt64(value), width: 4) }

    /// Appends eight bytes, big-endian.
    package mutating func append(_ value: UInt64) { append(value, width: 8) }

    private mutating func append(_ value: UInt64, width: Int) {
        for index in 1...width { bytes.append(UInt8(truncatingIfNeeded: value >> UInt64(8 * (width - index)))) }
    }

    /// Appends bytes without a length prefix.
    package mutating func append(contentsOf more: [UInt8]) { bytes.append(contentsOf: more) }

    /// Appends any sequence of bytes without a length prefix.
    package mutating func append(contentsOf more: some Sequence<UInt8>) { bytes.append(contentsOf: more) }

    package mutating func appendVarint(_ value: Int) { bytes.append(varint: UInt64(max(0, value))) }

    /// Appends bytes with a varint length prefix.
    package mutating func appendBlock(_ block: [UInt8]) {
        appendVarint(block.count)
        bytes.append(contentsOf: block)
    }

    /// Appends any collection of bytes with a varint length prefix.
    package mutating func appendBlock(_ block: some Collection<UInt8>) {
        appendVarint(block.count)
        bytes.append(contentsOf: block)
    }

    /// Appends UTF-8 text with a varint length prefix.
    package mutating func append(text: String) { appendBlock(text.utf8) }

    /// Appends the host as text, then the port in two bytes.
    package mutating func append(_ address: PeerAddress) {
        append(text: address.host)
        append(address.port)
    }
}
