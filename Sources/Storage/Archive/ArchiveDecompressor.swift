internal import CZstd
internal import OCI

/// Decompresses gzip and zstd, detected by their magic bytes; other data passes through unchanged.
///
/// Concatenated members and frames form one stream, as both formats specify. The class is not thread-safe.
final class ArchiveDecompressor {
    private enum Codec {
        case plain
        case gzip(GzipDecoder)
        case zstd(OpaquePointer)
    }

    /// The default limit of zstd; larger windows would let a tiny blob allocate gigabytes.
    private static let windowLogMax: Int32 = 27
    private static let inputBytes = 256 << 10

    private let source: any ByteSource
    private let input = UnsafeMutableRawBufferPointer.allocate(byteCount: inputBytes, alignment: 16)
    private var available: Range<Int> = 0..<0
    private var codec: Codec?
    private var sourceEnded = false
    /// Whether the compressed stream may end here: no member or frame is open.
    private var isAtBoundary = true

    /// Reads from `source`; `isPlain` disables decompression.
    init(_ source: any ByteSource, isPlain: Bool = false) {
        self.source = source
        codec = isPlain ? .plain : nil
    }

    deinit {
        input.deallocate()
        if case .zstd(let context) = codec { ZSTD_freeDCtx(context) }
    }

    /// Reads into `output` and returns the byte count, which is 0 only at the end.
    func read(into output: UnsafeMutableRawBufferPointer) throws -> Int {
        if codec == nil { try detect() }
        while true {
            if available.isEmpty { try refill() }
            let isInputOver = available.isEmpty
            if isInputOver, isAtBoundary { return 0 }
            let count: Int
            switch codec {
            case .gzip(let decoder): count = try inflate(decoder, output)
            case .zstd(let context): count = try decompress(context, output)
            case .plain, nil:
                count = min(available.count, output.count)
                output.copyMemory(from: UnsafeRawBufferPointer(rebasing: input[available.prefix(count)]))
                available = available.lowerBound + count..<available.upperBound
            }
            if count > 0 { return count }
            if isInputOver, !isAtBoundary { throw ArchiveError.compression("the stream is truncated") }
        }
    }

    /// Reads more input after the available bytes, which must be at the start of the buffer.
    private func refill() throws {
        guard !sourceEnded else { return }
        let kept: Int = available.count
        let count = try source.read(into: UnsafeMutableRawBufferPointer(rebasing: input[kept...]))
        sourceEnded = count == 0
        available = 0..<kept + count
    }

    private func detect() throws {
        while available.count < 4, !sourceEnded { try refill() }
        switch ArchiveCompression(startOf: input[available.prefix(4)]) {
        case .gzip: codec = .gzip(GzipDecoder())
        case .zstd:
            guard let context = ZSTD_createDCtx() else { throw ArchiveError.compression("zstd is out of memory") }
            ZSTD_DCtx_setParameter(context, ZSTD_d_windowLogMax, Self.windowLogMax)
            codec = .zstd(context)
            isAtBoundary = false
        case .bzip2, .xz, nil: codec = .plain
        }
    }

    private func inflate(_ decoder: GzipDecoder, _ output: UnsafeMutableRawBufferPointer) throws -> Int {
        let (consumed, produced) = try decoder.decode(.init(rebasing: input[available]), into: output)
        available = available.dropFirst(consumed)
        isAtBoundary = decoder.isAtBoundary
        return produced
    }

    private func decompress(_ context: OpaquePointer, _ output: UnsafeMutableRawBufferPointer) throws -> Int {
        var source = ZSTD_inBuffer(src: input.baseAddress, size: available.upperBound, pos: available.lowerBound)
        var target = ZSTD_outBuffer(dst: output.baseAddress, size: output.count, pos: 0)
        let code = ZSTD_decompressStream(context, &target, &source)
        guard ZSTD_isError(code) == 0 else {
            throw ArchiveError.compression("zstd: \(String(cString: ZSTD_getErrorName(code)))")
        }
        available = source.pos..<available.upperBound
        isAtBoundary = code == 0
        return target.pos
    }
}
