internal import CZstd
internal import Synchronization
internal import Transfer

/// Compresses packs and unpacks patches, one at a time.
///
/// The memory that they are read and compressed in is kept, up to the length of two packs and a patch's base: fresh pages for
/// each pack took a sixth of a holder's processor time.
// @unchecked: context and memory are touched by who has the turn only, and not after it.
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

    /// Lets `fill` write `count` bytes and shows them to `use`, with one frame of them unless that would not be shorter.
    ///
    /// With a level of nil they are not compressed. The frame may refer to `prefixBytes` more bytes, which `fill` writes before
    /// them. The bytes are there until `use` returns.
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

    /// Shows `use` the `count` bytes of a frame that refers to `prefixBytes` bytes, which `fill` writes.
    ///
    /// - Returns: nil when `fill` fails, or the frame is damaged or holds another number of bytes.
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

    /// Untouched pages cost nothing, and spare a new allocation for each pack that is a little longer.
    private static let spareBytes = 1 << 20
    /// Fewer bytes than this do not get shorter.
    private static let bytesMin = 64

    /// The `count` bytes that one frame holds; nil when it is damaged or holds another number of bytes.
    ///
    /// Whatever the frame says, no more than `count` bytes are taken.
    static func decompress(_ encoded: ArraySlice<UInt8>, count: Int) -> [UInt8]? {
        let bytes = [UInt8](unsafeUninitializedCapacity: count) { buffer, filled in
            let room = UnsafeMutableRawBufferPointer(start: buffer.baseAddress, count: count)
            filled = decompress(encoded, into: room, after: UnsafeRawBufferPointer(start: nil, count: 0)) ? count : 0
        }
        return bytes.count == count ? bytes : nil
    }

    /// Whether the frame has filled `room` exactly.
    private static func decompress(
        _ frame: ArraySlice<UInt8>, into room: UnsafeMutableRawBufferPointer, after prefix: UnsafeRawBufferPointer
    ) -> Bool {
        guard let context = ZSTD_createDCtx() else { return false }
        defer { ZSTD_freeDCtx(context) }
        if !prefix.isEmpty { ZSTD_DCtx_refPrefix(context, prefix.baseAddress, prefix.count) }
        let size = frame.withUnsafeBytes {
            ZSTD_decompressDCtx(context, room.baseAddress, room.count, $0.baseAddress, $0.count)
        }
        return ZSTD_isError(size) == 0 && size == room.count
    }
}

/// Makes an ordinary zstd frame of the matches that `PatchSearch` finds; a decoder takes the base as its prefix.
final class PatchCoder {
    /// zstd keeps its interface for foreign matches within a series only, such as 1.5; it is whole since 1.5.4.
    static let isAvailable =
        ZSTD_versionNumber() >= 1_05_04 && ZSTD_versionNumber() / 100 == ZSTD_VERSION_MAJOR * 100 + ZSTD_VERSION_MINOR

    private var search = PatchSearch()
    /// Room for the worst pack, 16 MiB; a program's pack touches an eighth of these pages.
    private let sequences = UnsafeMutableBufferPointer<ZSTD_Sequence>.allocate(
        capacity: PatchSearch.matchesMax(in: TransferMessage.packBytesMax))

    deinit { sequences.deallocate() }

    /// Writes the frame of the pack that follows `baseBytes` bytes in `bytes`; returns its length, or an error of zstd.
    ///
    /// `frame` has room for `ZSTD_compressBound` of the pack.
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
        // Without short codes for repeated distances patches are a fifth longer.
        ZSTD_CCtx_setParameter(context, CZstd_searchForExternalRepcodes, Int32(ZSTD_ps_enable.rawValue))
        return ZSTD_compressSequences(
            context, frame.baseAddress, frame.count, sequences.baseAddress, count, pack.baseAddress, pack.count)
    }
}
