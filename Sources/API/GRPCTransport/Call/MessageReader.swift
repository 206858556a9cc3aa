internal import CZlib
internal import GRPCCore

/// Splits a byte stream into gRPC messages, each a flag byte, a four-byte length and the content.
struct MessageReader {
    static let prefixBytes = 5
    /// Limits the memory reserved for a message before its content arrives.
    private static let reservedBytesMax = 256 << 10

    private let bytesMax: Int
    private let encoding: MessageEncoding
    private var prefix: UInt64 = 0
    private var prefixCount = 0
    private var message: [UInt8] = []
    private var length = 0

    init(bytesMax: Int, encoding: MessageEncoding = .identity) {
        self.bytesMax = bytesMax
        self.encoding = encoding
    }

    /// Whether the bytes so far end in the middle of a message.
    var isWithinMessage: Bool { prefixCount > 0 }

    /// Consumes bytes and delivers each completed message, without decompressing it.
    mutating func take(
        _ bytes: UnsafeRawBufferPointer, _ found: (_ message: [UInt8], _ encoding: MessageEncoding) -> Void
    ) throws(RPCError) {
        var rest = bytes[...]
        while true {
            while prefixCount < Self.prefixBytes {
                guard let byte = rest.popFirst() else { return }
                prefix = prefix << 8 | UInt64(byte)
                prefixCount += 1
                if prefixCount == Self.prefixBytes { try begin() }
            }
            let piece = rest.prefix(length - message.count)
            message.append(contentsOf: UnsafeRawBufferPointer(rebasing: piece))
            rest = rest.dropFirst(piece.count)
            guard message.count == length else { return }
            found(message, prefix >> 32 == 0 ? .identity : encoding)
            message = []
            prefix = 0
            prefixCount = 0
            length = 0
        }
    }

    private mutating func begin() throws(RPCError) {
        let flag = UInt8(truncatingIfNeeded: prefix >> 32)
        guard flag <= 1 else {
            throw RPCError(code: .internalError, message: "a message begins with \(flag) instead of 0 or 1")
        }
        guard flag == 0 || encoding != .identity else {
            throw RPCError(
                code: .internalError, message: "a message is compressed, though the call's headers name no encoding")
        }
        length = Int(UInt32(truncatingIfNeeded: prefix))
        guard length <= bytesMax else {
            throw RPCError(
                code: .resourceExhausted,
                message: "a message of \(length) bytes is larger than the limit of \(bytesMax)")
        }
        message.reserveCapacity(min(length, Self.reservedBytesMax))
    }

    /// Returns the prefix for a message of `count` bytes.
    static func prefix(count: Int) -> [UInt8] {
        [
            0, UInt8(truncatingIfNeeded: count >> 24), UInt8(truncatingIfNeeded: count >> 16),
            UInt8(truncatingIfNeeded: count >> 8), UInt8(truncatingIfNeeded: count),
        ]
    }
}

/// The supported encodings of request messages.
///
/// Responses are never compressed.
enum MessageEncoding: String, CaseIterable, Sendable {
    case identity
    case gzip

    /// The value of `grpc-accept-encoding`.
    static let accepted = allCases.map(\.rawValue).joined(separator: ",")
}

/// Decompresses gzip-encoded messages.
enum GzipMessage {
    private static let pieceBytes = 64 << 10

    /// Decompresses a message, allocating incrementally so that a tiny input cannot reserve gigabytes.
    static func inflated(_ bytes: [UInt8], bytesMax: Int) throws(RPCError) -> [UInt8] {
        // zlib requires a stable address.
        let stream = UnsafeMutablePointer<z_stream>.allocate(capacity: 1)
        stream.initialize(to: z_stream())
        defer {
            inflateEnd(stream)
            stream.deallocate()
        }
        // 15 window bits, plus 16 to select the gzip wrapper (see zlib.h).
        var code = inflateInit2_(stream, 15 + 16, ZLIB_VERSION, Int32(MemoryLayout<z_stream>.size))
        var message: [UInt8] = []
        bytes.withUnsafeBufferPointer { input in
            stream.pointee.next_in = UnsafeMutablePointer(mutating: input.baseAddress)
            stream.pointee.avail_in = UInt32(input.count)
            while code == Z_OK, message.count <= bytesMax { code = inflatePiece(stream, onto: &message) }
        }
        guard message.count <= bytesMax else {
            throw RPCError(
                code: .resourceExhausted, message: "a compressed message is larger than the limit of \(bytesMax)")
        }
        guard code != Z_STREAM_END else { return message }
        let text = stream.pointee.msg.map { String(cString: $0) } ?? "zlib error \(code)"
        let reason = code == Z_BUF_ERROR ? "unexpected end of data" : text
        throw RPCError(code: .internalError, message: "a compressed message is corrupt: \(reason)")
    }

    /// - Returns: zlib's code: `Z_OK` when there may be more, `Z_STREAM_END` at the end.
    private static func inflatePiece(_ stream: UnsafeMutablePointer<z_stream>, onto message: inout [UInt8]) -> Int32 {
        withUnsafeTemporaryAllocation(byteCount: pieceBytes, alignment: 16) { destination in
            stream.pointee.next_out = destination.baseAddress?.assumingMemoryBound(to: UInt8.self)
            stream.pointee.avail_out = UInt32(destination.count)
            let code = inflate(stream, Z_NO_FLUSH)
            message.append(
                contentsOf: UnsafeRawBufferPointer(rebasing: destination.dropLast(Int(stream.pointee.avail_out))))
            // Concatenated gzip members form one stream.
            return code == Z_STREAM_END && stream.pointee.avail_in > 0 ? inflateReset(stream) : code
        }
    }
}
