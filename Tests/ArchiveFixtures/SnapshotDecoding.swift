internal import Archive
internal import LayerTransfer
internal import Snapshots
package import Transfer

/// Entry points to the decoders of layer archives and packs, for tests and fuzzing.
package enum SnapshotDecoding {
    /// The maximum decompressed size, which keeps decompression bombs from slowing down the fuzzer.
    private static let archiveBytesMax: Int64 = 16 << 20

    /// A lower tree with a directory and a symbolic link that an entry's path may cross.
    private static let lower: MergedTree = {
        let below = [
            LayerEntry(path: Array("usr".utf8), mode: 0o755, kind: .directory(isOpaque: false)),
            LayerEntry(path: Array("lib".utf8), mode: 0o777, kind: .symlink(target: Array("usr".utf8))),
        ]
        return (try? LayerManifest(entries: below)).map { MergedTree(layers: [$0]) } ?? MergedTree()
    }()

    /// Reads an archive like an import, but in memory, and encodes the headers of its entries.
    ///
    /// - Throws: `ArchiveError` or `SnapshotError` if the archive is not a valid layer.
    package static func layer(ofArchive bytes: [UInt8]) throws -> LayerManifest {
        let stream = ArchiveStream(ArchiveBytes(bytes), maximum: archiveBytesMax)
        var layout = ArchiveLayout(over: lower)
        try layout.add(ArchiveEntries(stream) { member, reader in try chunks(of: member, from: &reader) })
        try stream.finish()
        let manifest = try layout.finish()
        for entry in manifest.entries { _ = TarWriter.header(TarEntry(entry, name: entry.path)) }
        return manifest
    }

    private static func chunks(of member: TarEntry, from reader: inout TarReader) throws -> ChunkedContent {
        var cutter = ContentChunker(size: member.size)
        var position: Int64 = 0
        try reader.content(of: member) { piece, offset in
            cutter.update(zeros: offset - position)
            cutter.update(piece)
            position = offset + Int64(piece.count)
        }
        cutter.update(zeros: member.size - position)
        return cutter.finish()
    }

    /// Decompresses a complete pack.
    ///
    /// - Throws: `TransferError` if the length differs from the declared one.
    package static func plainBytes(of pack: ReceivedPack) throws(TransferError) -> [UInt8] {
        ReceivedPack.concatenated(try pack.plainParts())
    }

    /// Compresses `plain` into one zstd frame; empty if that is not shorter.
    package static func frame(of plain: [UInt8]) throws -> [UInt8] {
        try ZstdCoder().encode(
            plain.count, level: 3, fill: { $0.copyBytes(from: plain) },
            use: { _, frame -> [UInt8] in frame.map { [UInt8]($0) } ?? [] })
    }
}
