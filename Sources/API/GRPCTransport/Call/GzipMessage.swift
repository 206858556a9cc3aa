internal import CZlib

/// Messages that gzip has made smaller.
enum GzipMessage {
    enum Fault: Error, Hashable {
        /// The message itself has more bytes than allowed.
        case tooLarge(max: Int)
        /// The reason is zlib's.
        case damaged(String)
    }

    private static let pieceBytes = 64 << 10

    /// The message as it was; memory is taken as it grows, so that a few bytes cannot ask for gigabytes.
    static func inflated(_ bytes: [UInt8], bytesMax: Int) throws(Fault) -> [UInt8] {
        // zlib remembers where it lies.
        let stream = UnsafeMutablePointer<z_stream>.allocate(capacity: 1)
        stream.initialize(to: z_stream())
        defer {
            inflateEnd(stream)
            stream.deallocate()
        }
        // 15 bits of window and 16 for the gzip wrapper, as zlib.h has it.
        var code = inflateInit2_(stream, 15 + 16, ZLIB_VERSION, Int32(MemoryLayout<z_stream>.size))
        var message: [UInt8] = []
        bytes.withUnsafeBufferPointer { input in
            stream.pointee.next_in = UnsafeMutablePointer(mutating: input.baseAddress)
            stream.pointee.avail_in = UInt32(input.count)
            while code == Z_OK, message.count <= bytesMax { code = inflatePiece(stream, onto: &message) }
        }
        guard message.count <= bytesMax else { throw .tooLarge(max: bytesMax) }
        switch code {
        case Z_STREAM_END: return message
        case Z_BUF_ERROR: throw .damaged("it ends too early")
        default: throw .damaged(stream.pointee.msg.map { String(cString: $0) } ?? "zlib error \(code)")
        }
    }

    /// - Returns: zlib's code: `Z_OK` when there may be more, `Z_STREAM_END` at the end.
    private static func inflatePiece(_ stream: UnsafeMutablePointer<z_stream>, onto message: inout [UInt8]) -> Int32 {
        withUnsafeTemporaryAllocation(byteCount: pieceBytes, alignment: 16) { room in
            stream.pointee.next_out = room.baseAddress?.assumingMemoryBound(to: UInt8.self)
            stream.pointee.avail_out = UInt32(room.count)
            let code = inflate(stream, Z_NO_FLUSH)
            message.append(contentsOf: UnsafeRawBufferPointer(rebasing: room.dropLast(Int(stream.pointee.avail_out))))
            // Members that follow each other are one stream.
            return code == Z_STREAM_END && stream.pointee.avail_in > 0 ? inflateReset(stream) : code
        }
    }
}
