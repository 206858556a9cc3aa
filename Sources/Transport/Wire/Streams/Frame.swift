/// The type of a frame.
///
/// A link carries frames of type (1 byte), stream ID (4), length (3) and data.
package enum FrameType: UInt8 {
    /// Opens a stream; data is its priority (1 byte), the service's name, and optionally a zero byte and a traceparent.
    case open = 1
    /// The last part of a message, or all of it.
    case dataEnd = 2
    /// A part of a message that is not the last.
    ///
    /// Its first 4 bytes give the number of bytes in later frames.
    case data = 3
    /// This side sends no more messages.
    case finish = 4
    /// Aborts the stream in both directions.
    case reset = 5
    /// Extends the flow-control window by a 4-byte amount.
    case credit = 6
    /// Carries 8 bytes that the pong repeats, on stream 0.
    case ping = 7
    case pong = 8
    /// This side opens no more streams and wants to close the link; on stream 0.
    case goAway = 9
}

/// Writes frames into a buffer.
package struct FrameWriter {
    static let headerBytes = 8
    /// The size of the remaining-bytes field of a `data` frame.
    static let restBytes = 4

    private let start: UnsafeMutablePointer<UInt8>
    private let capacity: Int
    package private(set) var count = 0

    /// Writes from `start` on, at most `capacity` bytes.
    package init(_ start: UnsafeMutablePointer<UInt8>, capacity: Int) {
        self.start = start
        self.capacity = capacity
    }

    var remainingBytes: Int { capacity - count }

    /// Appends a frame; there must be room for it.
    mutating func append(_ type: FrameType, stream: UInt32, data: UnsafeRawBufferPointer) {
        header(type, stream, data.count)
        copy(data)
    }

    package mutating func append(_ type: FrameType, stream: UInt32, data: [UInt8] = []) {
        data.withUnsafeBytes { append(type, stream: stream, data: $0) }
    }

    /// Appends a part of a message of which `rest` bytes follow later.
    mutating func append(part data: UnsafeRawBufferPointer, rest: Int, stream: UInt32) {
        guard rest > 0 else { return append(.dataEnd, stream: stream, data: data) }
        header(.data, stream, data.count + Self.restBytes)
        number(UInt32(rest), bytes: 4)
        copy(data)
    }

    private mutating func header(_ type: FrameType, _ stream: UInt32, _ bytes: Int) {
        precondition(
            Self.headerBytes + bytes <= remainingBytes, "a frame of \(bytes) bytes with room for \(remainingBytes)")
        number(UInt32(type.rawValue), bytes: 1)
        number(stream, bytes: 4)
        number(UInt32(bytes), bytes: 3)
    }

    private mutating func number(_ value: UInt32, bytes: Int) {
        for index in 0..<bytes {
            start[count + index] = UInt8(truncatingIfNeeded: value >> UInt32((bytes - 1 - index) * 8))
        }
        count += bytes
    }

    private mutating func copy(_ data: UnsafeRawBufferPointer) {
        guard let source = data.baseAddress, data.count > 0 else { return }
        UnsafeMutableRawPointer(start + count).copyMemory(from: source, byteCount: data.count)
        count += data.count
    }
}

/// Reads decrypted frames.
struct FrameReader {
    struct Frame {
        let type: FrameType
        let stream: UInt32
        let data: UnsafeRawBufferPointer
    }

    private let bytes: UnsafeRawBufferPointer
    private var position = 0

    init(_ bytes: UnsafeRawBufferPointer) { self.bytes = bytes }

    /// Returns the length of the complete frames at the front of `bytes`; a frame may span several TLS records.
    static func completeBytes(in bytes: UnsafeRawBufferPointer) throws(LinkProtocolError) -> Int {
        var position = 0
        while bytes.count - position >= FrameWriter.headerBytes {
            let length = FrameWriter.headerBytes + Int(number(bytes, at: position + 5, bytes: 3))
            guard length <= WireLimits.frameBytesMax else { throw .violation("a frame of \(length) bytes") }
            guard position + length <= bytes.count else { break }
            position += length
        }
        return position
    }

    /// The next frame; nil at the end.
    mutating func next() throws(LinkProtocolError) -> Frame? {
        guard position < bytes.count else { return nil }
        guard bytes.count - position >= FrameWriter.headerBytes else { throw .violation("a frame is cut off") }
        let code = bytes[position]
        let stream = Self.number(bytes, at: position + 1, bytes: 4)
        let length = Int(Self.number(bytes, at: position + 5, bytes: 3))
        position += FrameWriter.headerBytes
        guard bytes.count - position >= length else { throw .violation("a frame is cut off") }
        guard let type = FrameType(rawValue: code) else { throw .violation("frame type \(code)") }
        defer { position += length }
        return Frame(
            type: type, stream: stream, data: UnsafeRawBufferPointer(rebasing: bytes[position..<position + length]))
    }

    static func number(_ bytes: UnsafeRawBufferPointer, at offset: Int, bytes count: Int) -> UInt32 {
        var value: UInt32 = 0
        for index in offset..<offset + count { value = value << 8 | UInt32(bytes[index]) }
        return value
    }
}

/// Invalid input from a peer, which closes the link.
package enum LinkProtocolError: Error, Hashable, CustomStringConvertible {
    /// A record is corrupt or out of sequence.
    case damaged
    /// The peer violated the protocol.
    case violation(String)

    package var description: String {
        switch self {
        case .damaged: "a record was corrupt, repeated or missing"
        case .violation(let what): "the peer broke the protocol: \(what)"
        }
    }
}

extension FixedWidthInteger {
    /// The number in network byte order.
    var bigEndianBytes: [UInt8] { withUnsafeBytes(of: bigEndian) { Array($0) } }
}
