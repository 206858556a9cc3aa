internal import CZstd
internal import Transfer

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
