internal import CZstd
internal import Synchronization
internal import Transfer

/// Compresses packs and decodes patches, one at a time.
///
/// The buffers are reused, up to the size of two packs and a patch's base: allocating fresh pages for each pack took a
/// sixth of a holder's CPU time.
// @unchecked: the context and the buffers are only accessed while `lock` is held.
package final class ZstdCoder: @unchecked Sendable {
    private let lock = Mutex(())
    private let context = ZSTD_createCCtx()
    private lazy var patches = PatchCoder()
    private var plain = UnsafeMutableRawBufferPointer(start: nil, count: 0)
    private var encoded = UnsafeMutableRawBufferPointer(start: nil, count: 0)

    package init() {}

    deinit {
        ZSTD_freeCCtx(context)
        plain.deallocate()
        encoded.deallocate()
    }

    private static func reserve(_ count: Int, in memory: inout UnsafeMutableRawBufferPointer) {
        guard memory.count < count else { return }
        memory.deallocate()
        memory = .allocate(byteCount: count + spareBytes, alignment: 64)
    }

    /// Calls `fill` to write `count` bytes, then passes them to `use` with their zstd frame if that is shorter.
    ///
    /// A nil level disables compression. The frame may refer to `prefixBytes` further bytes, which `fill` writes first.
    /// The buffers are valid until `use` returns.
    package func encode<Result: Sendable>(
        _ count: Int, level: Int32?, prefixBytes: Int = 0, fill: (UnsafeMutableRawBufferPointer) throws -> Void,
        use: (_ plain: UnsafeRawBufferPointer, _ frame: UnsafeRawBufferPointer?) throws -> Result
    ) throws -> Result {
        try lock.withLock { _ in
            Self.reserve(prefixBytes + count, in: &plain)
            Self.reserve(ZSTD_compressBound(count), in: &encoded)
            try fill(UnsafeMutableRawBufferPointer(rebasing: plain[..<(prefixBytes + count)]))
            let pack = UnsafeRawBufferPointer(rebasing: plain[prefixBytes..<prefixBytes + count])
            guard let level, count > Self.bytesMin, let context else { return try use(pack, nil) }
            let size: Int
            if prefixBytes > 0, PatchCoder.isAvailable {
                size = patches.compress(
                    UnsafeRawBufferPointer(rebasing: plain[..<(prefixBytes + count)]), baseBytes: prefixBytes,
                    level: level, in: context, into: encoded)
            } else {
                size = ZSTD_compressCCtx(context, encoded.baseAddress, count - 1, pack.baseAddress, count, level)
            }
            let isShorter = ZSTD_isError(size) == 0 && size < count
            return try use(pack, isShorter ? UnsafeRawBufferPointer(rebasing: encoded[..<size]) : nil)
        }
    }

    /// Decodes a frame of `count` bytes against a prefix that `fill` writes, and passes the result to `use`.
    ///
    /// - Returns: nil if `fill` fails, or if the frame is corrupt or has another length.
    func decode<Result: Sendable>(
        _ frame: ArraySlice<UInt8>, count: Int, prefixBytes: Int, fill: (UnsafeMutableRawBufferPointer) -> Bool,
        use: (UnsafeRawBufferPointer) throws -> Result
    ) throws -> Result? {
        try lock.withLock { _ in
            Self.reserve(prefixBytes + count, in: &plain)
            let prefix = UnsafeMutableRawBufferPointer(rebasing: plain[..<prefixBytes])
            let pack = UnsafeMutableRawBufferPointer(rebasing: plain[prefixBytes..<prefixBytes + count])
            guard fill(prefix), Self.decompress(frame, into: pack, after: UnsafeRawBufferPointer(prefix)) else {
                return nil
            }
            return try use(UnsafeRawBufferPointer(pack))
        }
    }

    /// Untouched pages cost nothing, and avoid a reallocation for each slightly larger pack.
    private static let spareBytes = 1 << 20
    /// Smaller inputs do not compress.
    private static let bytesMin = 64

    /// Decompresses a frame of exactly `count` bytes; returns nil if it is corrupt or has another length.
    ///
    /// At most `count` bytes are allocated, whatever the frame declares.
    package static func decompress(_ encoded: ArraySlice<UInt8>, count: Int) -> [UInt8]? {
        let bytes = [UInt8](unsafeUninitializedCapacity: count) { buffer, filled in
            let destination = UnsafeMutableRawBufferPointer(start: buffer.baseAddress, count: count)
            filled =
                decompress(encoded, into: destination, after: UnsafeRawBufferPointer(start: nil, count: 0)) ? count : 0
        }
        return bytes.count == count ? bytes : nil
    }

    /// Returns whether the frame filled `room` exactly.
    private static func decompress(
        _ frame: ArraySlice<UInt8>, into destination: UnsafeMutableRawBufferPointer,
        after prefix: UnsafeRawBufferPointer
    ) -> Bool {
        guard let context = ZSTD_createDCtx() else { return false }
        defer { ZSTD_freeDCtx(context) }
        if !prefix.isEmpty { ZSTD_DCtx_refPrefix(context, prefix.baseAddress, prefix.count) }
        let size = frame.withUnsafeBytes {
            ZSTD_decompressDCtx(context, destination.baseAddress, destination.count, $0.baseAddress, $0.count)
        }
        return ZSTD_isError(size) == 0 && size == destination.count
    }
}

/// Encodes the matches of `PatchSearch` as an ordinary zstd frame, which a decoder reads with the base as its prefix.
final class PatchCoder {
    /// zstd's API for external matches is stable only within a series such as 1.5, and complete since 1.5.4.
    static let isAvailable =
        ZSTD_versionNumber() >= 1_05_04 && ZSTD_versionNumber() / 100 == ZSTD_VERSION_MAJOR * 100 + ZSTD_VERSION_MINOR

    private var search = PatchSearch()
    /// Space for the worst-case pack, 16 MiB; a typical binary touches an eighth of these pages.
    private let sequences = UnsafeMutableBufferPointer<ZSTD_Sequence>.allocate(
        capacity: PatchSearch.matchesMax(in: TransferMessage.packBytesMax))

    deinit { sequences.deallocate() }

    /// Compresses the pack that follows `baseBytes` bytes in `bytes`; returns the frame's length or a zstd error code.
    ///
    /// `frame` must have room for `ZSTD_compressBound` of the pack.
    func compress(
        _ bytes: UnsafeRawBufferPointer, baseBytes: Int, level: Int32, in context: OpaquePointer,
        into frame: UnsafeMutableRawBufferPointer
    ) -> Int {
        let pack = UnsafeRawBufferPointer(rebasing: bytes[baseBytes...])
        precondition(pack.count <= TransferMessage.packBytesMax, "a pack of \(pack.count) bytes")
        var count = 0
        search.run(bytes, baseBytes: baseBytes) { [sequences] match in
            sequences[count] = ZSTD_Sequence(
                offset: UInt32(match.distance), litLength: UInt32(match.literals), matchLength: UInt32(match.length),
                rep: 0)
            count += 1
        }
        ZSTD_CCtx_reset(context, ZSTD_reset_session_and_parameters)
        ZSTD_CCtx_setParameter(context, ZSTD_c_compressionLevel, level)
        // A frame may refer to its prefix only while its own bytes fit into the window (RFC 8878 §5).
        ZSTD_CCtx_setParameter(context, ZSTD_c_windowLog, 25)
        ZSTD_CCtx_setParameter(context, ZSTD_c_minMatch, Int32(PatchSearch.lengthMin))
        ZSTD_CCtx_setParameter(context, CZstd_blockDelimiters, Int32(ZSTD_sf_explicitBlockDelimiters.rawValue))
        // Without short codes for repeated distances, patches are 20 % larger.
        ZSTD_CCtx_setParameter(context, CZstd_searchForExternalRepcodes, Int32(ZSTD_ps_enable.rawValue))
        return ZSTD_compressSequences(
            context, frame.baseAddress, frame.count, sequences.baseAddress, count, pack.baseAddress, pack.count)
    }
}
