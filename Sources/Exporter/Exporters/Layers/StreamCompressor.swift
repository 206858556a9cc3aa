internal import Archive
internal import CZstd
package import ContentStore

/// Compresses a byte stream deterministically.
///
/// Neither gzip headers nor zstd frames contain a name or a time, so the output depends only on the input and the
/// library's version.
struct StreamCompressor: ~Copyable {
    private static let outBytes = 128 << 10
    /// zstd buffers the input and the output of about three jobs more than it has workers.
    private static let zstdWorkersMax = 4
    private static let zstdJobBytes: CInt = 4 << 20

    private enum State {
        case none
        case gzip(GzipWriter)
        case zstd(OpaquePointer)
    }

    private let state: State
    private var buffer: [UInt8]

    /// `lookup` supplies the gzip sections that need not be compressed again.
    init(_ compression: LayerCompression, lookup: GzipWriter.Lookup? = nil) throws(ExportError) {
        // Everything that can throw precedes the first field, as in every initializer of a noncopyable type.
        state = try Self.open(compression, lookup)
        buffer = [UInt8](repeating: 0, count: Self.outBytes)
    }

    deinit {
        if case .zstd(let context) = state { ZSTD_freeCCtx(context) }
    }

    /// The gzip sections that later streams can reuse.
    var sections: [GzipSectionIndex.Section] {
        if case .gzip(let writer) = state { writer.sections } else { [] }
    }

    /// Starts the tar entry whose header was just written.
    func begin(_ entry: TarEntry) {
        if case .gzip(let writer) = state { writer.begin(entry) }
    }

    /// Adds bytes, and passes finished output to `output`.
    mutating func write(
        _ bytes: UnsafeRawBufferPointer, _ output: (UnsafeRawBufferPointer) throws -> Void
    ) throws {
        guard !bytes.isEmpty else { return }
        switch state {
        case .none: try output(bytes)
        case .gzip(let writer): try writer.write(bytes, output)
        case .zstd(let context): try compressAll(context, bytes, finishing: false, output)
        }
    }

    /// Ends the stream.
    mutating func finish(_ output: (UnsafeRawBufferPointer) throws -> Void) throws {
        switch state {
        case .none: break
        case .gzip(let writer): try writer.finish(output)
        case .zstd(let context): try compressAll(context, .init(start: nil, count: 0), finishing: true, output)
        }
    }

    private static func open(_ compression: LayerCompression, _ lookup: GzipWriter.Lookup?) throws(ExportError) -> State
    {
        switch compression.algorithm {
        case .uncompressed: return .none
        case .gzip: return .gzip(GzipWriter(level: compression.level, lookup: lookup))
        case .estargz: throw .compression("estargz cannot compress a plain byte stream; it needs the tar entries")
        case .zstd:
            guard let context = ZSTD_createCCtx() else { throw .compression("zstd is out of memory") }
            ZSTD_CCtx_setParameter(context, ZSTD_c_compressionLevel, CInt(compression.level))
            // The output is the same for any number of workers but 0. At higher levels, each takes too much memory.
            if compression.level <= LayerCompression(.zstd).level {
                ZSTD_CCtx_setParameter(context, ZSTD_c_nbWorkers, CInt(min(GzipWriter.sectionsMax, zstdWorkersMax)))
                ZSTD_CCtx_setParameter(context, ZSTD_c_jobSize, zstdJobBytes)
            }
            return .zstd(context)
        }
    }

    private mutating func compressAll(
        _ context: OpaquePointer, _ input: UnsafeRawBufferPointer, finishing: Bool,
        _ output: (UnsafeRawBufferPointer) throws -> Void
    ) throws {
        var source = ZSTD_inBuffer(src: input.baseAddress, size: input.count, pos: 0)
        try buffer.withUnsafeMutableBytes { out in
            while true {
                var target = ZSTD_outBuffer(dst: out.baseAddress, size: out.count, pos: 0)
                let left = ZSTD_compressStream2(context, &target, &source, finishing ? ZSTD_e_end : ZSTD_e_continue)
                guard ZSTD_isError(left) == 0 else {
                    throw ExportError.compression(String(cString: ZSTD_getErrorName(left)))
                }
                if target.pos > 0 {
                    try output(UnsafeRawBufferPointer(rebasing: UnsafeRawBufferPointer(out)[..<target.pos]))
                }
                if finishing ? left == 0 : source.pos == source.size { return }
            }
        }
    }
}

extension LayerCompression {
    /// Parses the exporter attributes `compression` (default: gzip) and `compression-level`.
    package init(attributes: [String: String]) throws(ExportError) {
        let name = attributes["compression"] ?? "gzip"
        guard let algorithm = Algorithm(rawValue: name) else {
            throw .attribute("compression", name, "use uncompressed, gzip, estargz or zstd")
        }
        guard let text = attributes["compression-level"] else {
            self.init(algorithm)
            return
        }
        guard let level = Int(text) else { throw .attribute("compression-level", text, "use a whole number") }
        switch (algorithm, level) {
        // BuildKit takes any number for these, and the nearest level that it has. Above level 19, each stream of
        // zstd takes up to 1 GB of the node's own memory.
        case (.uncompressed, _), (.zstd, _): self.init(algorithm, level: level < 0 ? 1 : min(level, 19))
        // Go's `DefaultCompression` and `HuffmanOnly`; libdeflate's nearest to the latter is its fastest level.
        case (_, -1): self.init(algorithm)
        case (_, -2): self.init(algorithm, level: 1)
        case (_, 0...9): self.init(algorithm, level: level)
        default: throw .attribute("compression-level", text, "use a number from 0 to 9")
        }
    }
}
