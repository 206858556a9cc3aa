package import Archive
package import ContentStore
internal import Files
package import OCI
internal import Tasks
package import Transfer

/// The file lists of the archives that `exportTar` writes.
extension LayerArchives {
    /// Returns the entries that `exportTar` writes for a pinned layer with the same arguments.
    package func manifest(
        ofArchiveOf layer: Digest, latest: Int64?, attributes: PackedAttributes
    ) throws -> LayerManifest {
        try LayerManifest(
            entries: store.manifest(of: layer).entries.map {
                $0.archived(latest: latest, allAttributes: attributes == .all)
            })
    }

    /// Returns the entries of an archive; nil unless it has that diff ID, and `exportTar` would write the same bytes for them.
    ///
    /// Such an archive has none of the forms in which tar readers differ, such as omitted parents or repeated names.
    ///
    /// - Throws: `ArchiveError` if it is corrupt, or has more than `bytesMax` bytes without compression.
    package static func manifest(
        ofOwnArchive tar: any ByteSource, diffID: Digest, bytesMax: Int64
    ) async throws -> LayerManifest? {
        try await BlockingThread.runCancellable { isStopped in
            let stream = ArchiveStream(tar, .hashed, maximum: bytesMax) { if isStopped() { throw CancellationError() } }
            return try manifest(ofOwn: stream, diffID: diffID)
        }
    }

    private static func manifest(ofOwn stream: ArchiveStream, diffID: Digest) throws -> LayerManifest? {
        var (reader, layout) = (TarReader(stream), ArchiveLayout(over: MergedTree()))
        var (rewritten, headers, listed) = (DigestHasher(), DigestHasher(), DigestHasher())
        while let member = try reader.next() {
            guard member.extents == nil else { return nil }
            let header = TarWriter.header(member)
            rewritten.update(header)
            headers.update(header)
            var cutter = ContentChunker(size: member.size)
            if member.kind == .file {
                try reader.content(of: member) { piece, _ in
                    cutter.update(piece)
                    rewritten.update(piece)
                }
                rewritten.update(TarWriter.padding(member.size))
            }
            try layout.add(member, content: member.kind == .file ? cutter.finish() : nil)
        }
        rewritten.update(TarWriter.endMark)
        guard rewritten.finish() == diffID, try stream.digest() == diffID else { return nil }
        let manifest = try layout.finish()
        for member in ArchiveListing.order(of: manifest).lazy.flatMap(ArchiveListing.members) {
            listed.update(TarWriter.header(member))
        }
        return listed.finish() == headers.finish() ? manifest : nil
    }
}

extension SnapshotStore {
    /// Returns up to `count` verified bytes from the start of a file of a pinned layer; none for another type of entry.
    package func start(of entry: LayerEntry, in layer: Digest, count: Int64) throws -> [UInt8] {
        guard case .file(let size, _) = entry.kind else { return [] }
        return try LayerFileReader(layer, in: self).bytes(of: entry, range: 0..<min(size, count))
    }
}
