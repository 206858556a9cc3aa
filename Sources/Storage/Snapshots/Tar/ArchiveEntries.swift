package import Archive
package import Transfer

/// The entries of an archive in their order, which can be read before the lower layers are known.
package struct ArchiveEntries: Sendable {
    /// Each entry, and for a file its chunks.
    private(set) var members: [(entry: TarEntry, content: ChunkedContent?)] = []

    /// Reads all entries of an archive.
    ///
    /// `store` receives each file and the reader with its content; it returns the
    /// content's chunks. `entriesMax` limits the entries and their attributes, and `metadataBytesMax` their size.
    ///
    /// - Throws: `ArchiveError` for a corrupt archive or one beyond the limits; the errors of `store`.
    package init(
        _ stream: ArchiveStream, entriesMax: Int = LayerManifest.entriesMax,
        metadataBytesMax: Int = LayerManifest.encodedBytesMax,
        store: (_ member: TarEntry, _ reader: inout TarReader) throws -> ChunkedContent
    ) throws {
        var reader = TarReader(stream)
        var (parts, metadataBytes) = (0, 0)
        while var member = try reader.next() {
            parts += 1 + member.attributes.count
            metadataBytes += member.name.count + member.linkName.count
            for attribute in member.attributes { metadataBytes += attribute.name.count + attribute.value.count }
            guard parts <= entriesMax, metadataBytes <= metadataBytesMax else {
                throw ArchiveError.entry(
                    name: String(decoding: member.name, as: UTF8.self),
                    parts > entriesMax
                        ? "there are too many entries"
                        : "the layer's paths, links and attributes have more than \(metadataBytesMax) bytes")
            }
            let chunked = member.kind == .file ? try store(member, &reader) : nil
            // The extents can take megabytes, and the chunks now describe the holes.
            member.extents = nil
            members.append((member, chunked))
        }
    }
}
