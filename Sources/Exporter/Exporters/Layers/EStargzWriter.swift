internal import Archive
internal import ContentStore
internal import Foundation
internal import GoFormats
internal import OCI
internal import Transfer

/// Compresses a tar archive as eStargz, from which runtimes read single files without pulling the whole layer.
///
/// Each chunk of a file starts a gzip member; a table of contents (TOC) with their offsets and a footer with the TOC's
/// offset follow (containerd/stargz-snapshotter, docs/estargz.md). As with BuildKit, the original archive stays intact,
/// including its end marker, so runtimes that unpack the layer do not see the TOC as a file.
final class EStargzWriter {
    /// The default of the reference implementation.
    private static let chunkBytes: Int64 = 4 << 20

    /// The regular file whose content is being written.
    private struct File {
        var entry: TarEntry
        var written: Int64 = 0
        var hasher = DigestHasher()
        var chunkHasher = DigestHasher()
        /// The TOC fields of its finished chunks.
        var chunks: [JSONValue] = []
    }

    private let level: Int
    private let output: (UnsafeRawBufferPointer) throws -> Void
    private var gzip: GzipWriter
    /// The offset of the open gzip member in the blob.
    private var memberOffset: Int64 = 0
    private var compressedBytes: Int64 = 0
    private var uncompressedBytes: Int64 = 0
    private var diffHasher = DigestHasher()
    private var file: File?
    /// The TOC's entries as JSON, separated by commas.
    private var entries: [UInt8] = []

    /// `level` is 0 to 9.
    init(level: Int, output: @escaping (UnsafeRawBufferPointer) throws -> Void) {
        self.level = level
        self.output = output
        gzip = GzipWriter(level: level)
    }

    /// Starts the tar entry whose header was just written; its content follows.
    func begin(_ entry: TarEntry) {
        if entry.kind == .file, entry.size > 0 { file = File(entry: entry) } else { list(Self.fields(of: entry)) }
    }

    /// Adds bytes of the archive.
    func write(_ bytes: UnsafeRawBufferPointer) throws {
        var rest = bytes
        while !rest.isEmpty, var current = file {
            file = nil
            let start = current.written - current.written % Self.chunkBytes
            let end = min(start + Self.chunkBytes, current.entry.size)
            if current.written == start { try startMember() }
            let piece = UnsafeRawBufferPointer(rebasing: rest.prefix(Int(end - current.written)))
            rest = UnsafeRawBufferPointer(rebasing: rest.dropFirst(piece.count))
            try compress(piece)
            current.hasher.update(piece)
            current.chunkHasher.update(piece)
            current.written += Int64(piece.count)
            if current.written == end {
                current.chunks.append(
                    JSONValue([
                        "offset": memberOffset, "chunkOffset": start, "chunkSize": end - start,
                        "chunkDigest": current.chunkHasher.finish().description,
                    ]))
                current.chunkHasher = DigestHasher()
            }
            if current.written == current.entry.size { list(current) } else { file = current }
        }
        try compress(rest)
    }

    /// Writes the TOC and the footer.
    ///
    /// - Returns: the digest of all uncompressed bytes, TOC included, and the annotations of the layer's descriptor.
    func finish() throws -> (diffID: Digest, annotations: [String: String]) {
        try startMember()
        let tocOffset = memberOffset
        let toc = Array(#"{"version":1,"entries":["#.utf8) + entries + Array("]}".utf8)
        var header = TarEntry(name: Array("stargz.index.json".utf8), kind: .file)
        header.size = Int64(toc.count)
        for part in [TarWriter.header(header), toc, TarWriter.padding(header.size), TarWriter.endMark] {
            try part.withUnsafeBytes(compress)
        }
        try gzip.finish(emit)
        // An empty gzip member of exactly 51 bytes; its extra field `SG` holds the offset (RFC 1952 §2.3.1.1).
        let hex = String(tocOffset, radix: 16)
        var footer: [UInt8] = [0x1f, 0x8b, 8, 4, 0, 0, 0, 0, 0, 0xff, 26, 0, 0x53, 0x47, 22, 0]
        footer += (String(repeating: "0", count: 16 - hex.count) + hex + "STARGZ").utf8
        footer += [1, 0, 0, 0xff, 0xff, 0, 0, 0, 0, 0, 0, 0, 0]
        try footer.withUnsafeBytes(emit)
        let annotations = [EStargz.tocAnnotation: "\(Digest.of(toc))", EStargz.sizeAnnotation: "\(uncompressedBytes)"]
        return (diffHasher.finish(), annotations)
    }

    private func startMember() throws {
        try gzip.finish(emit)
        gzip = GzipWriter(level: level)
        memberOffset = compressedBytes
    }

    private func compress(_ bytes: UnsafeRawBufferPointer) throws {
        guard !bytes.isEmpty else { return }
        diffHasher.update(bytes)
        uncompressedBytes += Int64(bytes.count)
        try gzip.write(bytes, emit)
    }

    private func emit(_ bytes: UnsafeRawBufferPointer) throws {
        compressedBytes += Int64(bytes.count)
        try output(bytes)
    }

    // MARK: Table of contents

    private func list(_ file: File) {
        let first = Self.fields(of: file.entry, digest: file.hasher.finish())
        let further = JSONValue(["name": first["name"], "type": "chunk"])
        for (index, chunk) in file.chunks.enumerated() { list((index == 0 ? first : further) + chunk) }
    }

    private func list(_ fields: JSONValue) {
        if !entries.isEmpty { entries.append(UInt8(ascii: ",")) }
        entries += JSONValue.object(fields.members.filter { $0.value != .integer(0) }).compact
    }

    /// Returns the TOC fields of a tar entry, the name first.
    private static func fields(of entry: TarEntry, digest: Digest = Digest.of([])) -> JSONValue {
        func text(_ bytes: [UInt8]) -> String { String(decoding: bytes, as: UTF8.self) }
        let type =
            switch entry.kind {
            case .file: "reg"
            case .hardlink: "hardlink"
            case .symlink: "symlink"
            case .characterDevice: "char"
            case .blockDevice: "block"
            case .directory: "dir"
            case .fifo: "fifo"
            }
        let attributes = entry.attributes.map {
            JSONValue.Member(text($0.name), .string(Data($0.value).base64EncodedString()))
        }
        return JSONValue([
            "name": text(entry.name), "type": type, "size": entry.size,
            "modtime": Timestamp(seconds: entry.modified.seconds).rfc3339, "mode": entry.mode, "uid": entry.uid,
            "gid": entry.gid, "devMajor": entry.major, "devMinor": entry.minor,
            "linkName": entry.linkName.isEmpty ? nil : text(entry.linkName),
            "xattrs": attributes.isEmpty ? nil : JSONValue.object(attributes),
            "digest": entry.kind == .file ? digest.description : nil,
        ])
    }
}
