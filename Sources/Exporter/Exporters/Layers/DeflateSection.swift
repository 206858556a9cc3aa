internal import CDeflate
internal import CZlib

/// Compresses one section of a deflate stream (RFC 1951) by itself, so that sections can be made at once and put in a row.
///
/// libdeflate gives equal bytes on every processor, but ends each output as a whole stream. So zlib's decoder finds the
/// last block of a section, which loses its mark as the last one, and an empty stored block fills the last byte up.
enum DeflateSection {
    /// The section of `plain`; `level` is 0 to 9, as for gzip.
    static func make(_ plain: [UInt8], level: Int, isLast: Bool) throws(ExportError) -> [UInt8] {
        guard let compressor = libdeflate_alloc_compressor(CInt(level)) else {
            throw .compression("no memory for libdeflate")
        }
        defer { libdeflate_free_compressor(compressor) }
        let room = libdeflate_deflate_compress_bound(compressor, plain.count)
        var section = [UInt8](unsafeUninitializedCapacity: room + emptyBlock.count + 1) { buffer, count in
            count = libdeflate_deflate_compress(compressor, plain, plain.count, buffer.baseAddress, room)
        }
        guard !section.isEmpty else { throw .compression("libdeflate needs more than its own bound") }
        guard !isLast else { return section }
        guard let block = section.withUnsafeMutableBytes({ lastBlock(of: $0, plainBytes: plain.count) }) else {
            throw .compression("zlib cannot read what libdeflate has made")
        }
        section[block.lowerBound / 8] &= ~(1 << UInt8(block.lowerBound % 8))
        let unused = section.count * 8 - block.upperBound
        section[section.count - 1] &= 0xff >> UInt8(unused)
        // The head of a stored block that is not the last one is three zero bits.
        if unused < 3 { section.append(0) }
        section += emptyBlock
        return section
    }

    /// The length of a stored block without bytes, and its complement.
    private static let emptyBlock: [UInt8] = [0, 0, 0xff, 0xff]

    /// The bits of a whole stream's last block; nil unless the stream holds `plainBytes` bytes.
    private static func lastBlock(of bytes: UnsafeMutableRawBufferPointer, plainBytes: Int) -> Range<Int>? {
        let stream = UnsafeMutablePointer<z_stream>.allocate(capacity: 1)
        stream.initialize(to: z_stream())
        let scratch = UnsafeMutableBufferPointer<UInt8>.allocate(capacity: 256 << 10)
        defer {
            stream.deallocate()
            scratch.deallocate()
        }
        // -15: no frame, the largest window (zlib.h, inflateInit2).
        guard inflateInit2_(stream, -15, ZLIB_VERSION, CInt(MemoryLayout<z_stream>.size)) == Z_OK else { return nil }
        defer { inflateEnd(stream) }
        stream.pointee.next_in = bytes.bindMemory(to: UInt8.self).baseAddress
        stream.pointee.avail_in = UInt32(bytes.count)
        var start = 0
        while true {
            (stream.pointee.next_out, stream.pointee.avail_out) = (scratch.baseAddress, UInt32(scratch.count))
            guard inflate(stream, Z_BLOCK) == Z_OK else { return nil }
            // zlib.h, inflate: 128 at the end of a block, 64 in the last block, and the bits that are read but not used.
            let state = Int(stream.pointee.data_type)
            guard state & 128 != 0 else { continue }
            let end = Int(stream.pointee.total_in) * 8 - state & 63
            guard state & 64 != 0 else {
                start = end
                continue
            }
            return stream.pointee.total_out == plainBytes && bytes.count * 8 - end < 8 ? start..<end : nil
        }
    }
}
