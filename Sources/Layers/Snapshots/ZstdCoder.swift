internal import CZstd
internal import Synchronization

/// Compresses packs, one at a time.
///
/// The memory that they are read and compressed in is kept, up to two packs' lengths: fresh pages for each pack took a sixth
/// of a holder's processor time.
// @unchecked: context and memory are touched by who has the turn only, and not after it.
final class ZstdCoder: @unchecked Sendable {
    private let turn = Mutex(())
    private let context = ZSTD_createCCtx()
    private var plain = UnsafeMutableRawBufferPointer(start: nil, count: 0)
    private var encoded = UnsafeMutableRawBufferPointer(start: nil, count: 0)

    deinit {
        ZSTD_freeCCtx(context)
        plain.deallocate()
        encoded.deallocate()
    }

    private func reserve(_ count: Int) {
        guard plain.count < count else { return }
        plain.deallocate()
        encoded.deallocate()
        plain = .allocate(byteCount: count, alignment: 64)
        encoded = .allocate(byteCount: count, alignment: 64)
    }

    /// Lets `fill` write `count` bytes and shows them to `use`, with one frame of them unless that would not be shorter.
    ///
    /// With a level of nil they are not compressed. The frame may refer to the bytes of `prefix`. What is shown is there until `use` returns.
    func encode<Result: Sendable>(
        _ count: Int, level: Int32?, prefix: [UInt8] = [], fill: (UnsafeMutableRawBufferPointer) throws -> Void,
        use: (_ plain: UnsafeRawBufferPointer, _ frame: UnsafeRawBufferPointer?) throws -> Result
    ) throws -> Result {
        try turn.withLock { _ in
            reserve(count)
            let plain = UnsafeMutableRawBufferPointer(rebasing: plain[..<count])
            try fill(plain)
            guard let level, count > Self.bytesMin, let context else {
                return try use(UnsafeRawBufferPointer(plain), nil)
            }
            let size =
                prefix.isEmpty
                ? ZSTD_compressCCtx(context, encoded.baseAddress, count - 1, plain.baseAddress, count, level)
                : compress(count, in: context, level: level, after: prefix)
            let isShorter = ZSTD_isError(size) == 0
            let frame = isShorter ? UnsafeRawBufferPointer(rebasing: encoded[..<size]) : nil
            return try use(UnsafeRawBufferPointer(plain), frame)
        }
    }

    private func compress(_ count: Int, in context: OpaquePointer, level: Int32, after prefix: [UInt8]) -> Int {
        ZSTD_CCtx_reset(context, ZSTD_reset_session_and_parameters)
        ZSTD_CCtx_setParameter(context, ZSTD_c_compressionLevel, level)
        // The window holds base and pack. The level's own small tables would forget most of the base.
        ZSTD_CCtx_setParameter(context, ZSTD_c_windowLog, 25)
        ZSTD_CCtx_setParameter(context, ZSTD_c_hashLog, 20)
        ZSTD_CCtx_setParameter(context, ZSTD_c_chainLog, 20)
        return prefix.withUnsafeBytes { prefix in
            ZSTD_CCtx_refPrefix(context, prefix.baseAddress, prefix.count)
            return ZSTD_compress2(context, encoded.baseAddress, count - 1, plain.baseAddress, count)
        }
    }

    /// Fewer bytes than this do not get shorter.
    private static let bytesMin = 64

    /// The `count` bytes that one frame holds; nil when it is damaged or holds another number of bytes.
    ///
    /// Whatever the frame says, no more than `count` bytes are taken.
    static func decompress(_ encoded: ArraySlice<UInt8>, count: Int, prefix: [UInt8] = []) -> [UInt8]? {
        guard let context = ZSTD_createDCtx() else { return nil }
        defer { ZSTD_freeDCtx(context) }
        let bytes = [UInt8](unsafeUninitializedCapacity: count) { buffer, filled in
            let size = prefix.withUnsafeBytes { prefix in
                if !prefix.isEmpty { ZSTD_DCtx_refPrefix(context, prefix.baseAddress, prefix.count) }
                return encoded.withUnsafeBytes {
                    ZSTD_decompressDCtx(context, buffer.baseAddress, count, $0.baseAddress, $0.count)
                }
            }
            filled = ZSTD_isError(size) != 0 ? 0 : size
        }
        return bytes.count == count ? bytes : nil
    }
}
