package import Archive
package import ClusterModel
package import ContentStore
internal import Dispatch
internal import Files
internal import Glibc
package import OCI
package import Tasks
internal import Transfer

/// Imports and exports layers as OCI layer archives.
package struct LayerArchives: Sendable {
    let store: SnapshotStore

    package init(of store: SnapshotStore) { self.store = store }

    // MARK: Import

    /// Writes the files of an OCI layer archive to a staging directory, which the caller must remove.
    ///
    /// - Parameters:
    ///   - tar: the archive, optionally compressed with gzip or zstd. It may block, and is read to its end.
    ///   - diffID: the expected digest of the uncompressed archive, if known.
    ///   - account: the share of the disk that its files count toward.
    /// - Returns: the input of `plan` and `importLayer`.
    /// - Throws: `ArchiveError` for a corrupt archive; `SnapshotError` for disk errors; `DiskShareError`; the errors of
    ///   `tar`.
    package func unpack(
        _ tar: any ByteSource, diffID: Digest?, chargedTo account: (any DiskAccount)?
    ) async throws -> UnpackedArchive {
        try await BlockingThread.run {
            let staging = try StagedLayer(in: store, chargedTo: account)
            do {
                let stream = ArchiveStream(tar, .hashed)
                let entries = try ArchiveEntries(stream) { try write($0, from: &$1, in: staging) }
                let actual = try stream.digest()
                if let diffID, diffID != actual { throw ArchiveError.wrongDiffID(expected: diffID, actual: actual) }
                return UnpackedArchive(staging: staging, entries: entries, diffID: actual)
            } catch {
                staging.remove()
                throw error
            }
        }
    }

    /// Plans an archive's layer on top of pinned layers, which supply omitted parents and the targets of hard links.
    ///
    /// - Throws: `ArchiveError` for a malicious archive.
    package func plan(_ archive: UnpackedArchive, over chain: LayerChain) async throws -> LayerPlan {
        try await BlockingThread.runPooled { try plan(archive, onto: store.tree(of: chain)) }
    }

    /// Plans an archive's layer on top of another plan, whose layer need not be stored yet.
    package func plan(_ archive: UnpackedArchive, over below: LayerPlan) async throws -> LayerPlan {
        try await BlockingThread.runPooled { try plan(archive, onto: below.lower.applying(below.manifest)) }
    }

    private func plan(_ archive: UnpackedArchive, onto lower: MergedTree) throws -> LayerPlan {
        var layout = ArchiveLayout(over: lower)
        try layout.add(archive.entries)
        let manifest = try layout.finish()
        return LayerPlan(
            layer: LayerDescriptor(id: manifest.id, bytes: manifest.dataBytes, diffID: archive.diffID),
            manifest: manifest, lower: lower, needsLowerLayers: layout.linksLowerFiles)
    }

    /// Moves an archive's files into the store, and stores the layer durably.
    ///
    /// - Throws: `SnapshotError` for disk errors.
    package func importLayer(_ archive: UnpackedArchive, as plan: LayerPlan) async throws {
        try await BlockingThread.run { _ = try archive.staging.seal(plan.manifest) }
    }

    /// Computes the digest of an archive's uncompressed bytes, without unpacking it.
    package static func diffID(of tar: any ByteSource) async throws -> Digest {
        try await BlockingThread.runPooled { try ArchiveStream(tar, .hashed).digest() }
    }

    /// Stages an entry's content, chunking and hashing it on the way.
    private func write(
        _ member: TarEntry, from reader: inout TarReader, in staging: StagedLayer
    ) throws -> ChunkedContent {
        var file = StagedLayer.File()
        var cutter = ContentChunker(size: member.size, hashRanges: store.checksums.recording(ContentChunker.hash))
        try reader.content(of: member) { piece, offset in
            cutter.update(zeros: offset - file.size)
            cutter.update(piece)
            try staging.write(piece, at: offset, to: &file)
        }
        // The file may end in a hole.
        cutter.update(zeros: member.size - file.size)
        try staging.write(UnsafeRawBufferPointer(start: nil, count: 0), at: member.size, to: &file)
        let content = cutter.finish()
        try staging.finish(file, as: content)
        return content
    }

    // MARK: Export

    /// Writes a layer as an uncompressed OCI layer archive.
    ///
    /// A layer produces the same bytes on every node. `latest`, in Unix seconds, clamps the file times. `headerWritten`
    /// is called between each entry's header and its content. `attributes` selects extended attributes.
    ///
    /// - Returns: the diff id, which is the digest of all bytes written.
    /// - Throws: the errors of `sink`; `SnapshotError`, with `.corruptLayer` before any damaged byte is written;
    ///   `CancellationError` once `isStopped` is true. The holes of one file can take days to write.
    package func exportTar(
        _ layer: Digest, latest: Int64? = nil, attributes: PackedAttributes = .all,
        to sink: (UnsafeRawBufferPointer) throws -> Void,
        headerWritten: (TarEntry) -> Void = { _ in }, isStopped: () -> Bool = { false }
    ) throws -> Digest {
        try store.pin([layer])
        defer { store.unpin([layer]) }
        let manifest = try store.manifest(of: layer)
        let reader = LayerFileReader(layer, in: store)
        var hasher = DigestHasher()
        func write(_ bytes: UnsafeRawBufferPointer) throws {
            if isStopped() { throw CancellationError() }
            hasher.update(bytes)
            try sink(bytes)
        }
        for entry in ArchiveListing.order(of: manifest).map({
            $0.archived(latest: latest, allAttributes: attributes == .all)
        }) {
            for member in ArchiveListing.members(of: entry) {
                try TarWriter.header(member).withUnsafeBytes { try write($0) }
                headerWritten(member)
            }
            guard case .file(let size, let content) = entry.kind else { continue }
            try reader.read(entry.path, size: size, content: content, range: 0..<size, to: write)
            try TarWriter.padding(size).withUnsafeBytes { if !$0.isEmpty { try write($0) } }
        }
        try TarWriter.endMark.withUnsafeBytes { try write($0) }
        return hasher.finish()
    }
}

/// Lets a blob be read as an archive.
extension BlobReader: ByteSource {}

extension GrowingBlob.Stream: ByteSource {}
