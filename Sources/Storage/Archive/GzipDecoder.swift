internal import CISAL

/// Decodes the members of a gzip stream with ISA-L, which is more than twice as fast as zlib.
///
/// The class is not thread-safe.
final class GzipDecoder {
    private enum Phase {
        case header
        case body
        case betweenMembers
        case failed(Int32)
    }

    private let state = UnsafeMutablePointer<inflate_state>.allocate(capacity: 1)
    private var header = isal_gzip_header()
    private var phase = Phase.betweenMembers

    deinit { state.deallocate() }

    /// Whether the stream may end here, because no member is open.
    var isAtBoundary: Bool {
        if case .betweenMembers = phase { true } else { false }
    }

    /// Decodes as much as fits, and returns the numbers of bytes consumed and produced.
    ///
    /// The decoder buffers output, so an empty `input` may still produce some. Both buffers must be smaller than 4 GiB.
    func decode(
        _ input: UnsafeMutableRawBufferPointer, into output: UnsafeMutableRawBufferPointer
    ) throws(ArchiveError) -> (consumed: Int, produced: Int) {
        if isAtBoundary {
            // Another member follows, or padding, which gzip also ignores.
            guard input.first == 0x1F else { return (input.count, 0) }
            isal_inflate_init(state)
            header = isal_gzip_header()
            phase = .header
        }
        state.pointee.next_in = input.baseAddress?.assumingMemoryBound(to: UInt8.self)
        state.pointee.avail_in = UInt32(input.count)
        state.pointee.next_out = output.baseAddress?.assumingMemoryBound(to: UInt8.self)
        state.pointee.avail_out = UInt32(output.count)
        if case .header = phase { readHeader() }
        if case .body = phase { inflate() }
        let produced = output.count - Int(state.pointee.avail_out)
        // ISA-L decodes ahead. Damage beyond the end of `output` is reported by the next call.
        if case .failed(let code) = phase, produced < output.count { throw .compression("gzip: \(Self.reason(code))") }
        return (input.count - Int(state.pointee.avail_in), produced)
    }

    /// Reads the header separately, because `isal_inflate` forgets its flags if it spans two inputs (ISA-L 2.30).
    private func readHeader() {
        let code = isal_read_gzip_header(state, &header)
        guard code != ISAL_END_INPUT else { return }
        phase = code == ISAL_DECOMP_OK ? .body : .failed(code)
        state.pointee.crc_flag = UInt32(ISAL_GZIP_NO_HDR_VER)
    }

    private func inflate() {
        let code = isal_inflate(state)
        if code != ISAL_DECOMP_OK {
            phase = .failed(code)
        } else if state.pointee.block_state == ISAL_BLOCK_FINISH {
            phase = .betweenMembers
        }
    }

    private static func reason(_ code: Int32) -> String {
        switch code {
        case ISAL_INVALID_WRAPPER, ISAL_UNSUPPORTED_METHOD: "the header is invalid"
        case ISAL_INCORRECT_CHECKSUM: "the checksum is wrong"
        default: "the compressed data is invalid"
        }
    }
}
