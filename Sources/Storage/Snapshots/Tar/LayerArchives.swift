package import Archive
package import ClusterModel
package import ContentStore
internal import Dispatch
internal import Files
internal import Glibc
package import OCI
internal import Tasks
internal import Transfer

/// Imports and exports layers as OCI layer archives.
package struct LayerArchives: Sendable {
    private let store: SnapshotStore

    package init(of store: SnapshotStore) { self.store = store }

    // MARK: Import

    /// Creates a layer from an OCI layer archive: tar, optionally compressed with gzip or zstd, with `.wh.` whiteouts.
    ///
    /// - Parameters:
    ///   - tar: the archive; its compression is detected from its first bytes.
    ///   - chain: the lower layers, which supply omitted parent directories and the targets of hard links.
    ///   - diffID: the expected digest of the uncompressed archive, if known.
    /// - Returns: the durable layer, with its `diffID`.
    /// - Throws: `ArchiveError` for a corrupt or malicious archive; `SnapshotError` for disk errors.
    package func importLayer(
        tar: any ByteSource, over chain: LayerChain = .scratch, diffID: Digest? = nil
    ) async throws -> LayerDescriptor {
        try await BlockingThread.runPooled { try importTar(tar, over: chain, diffID: diffID) }
    }

    /// Computes the digest of an archive's uncompressed bytes, without unpacking it.
    package static func diffID(of tar: any ByteSource) async throws -> Digest {
        try await BlockingThread.runPooled { try ArchiveStream(tar, .hashed).digest() }
    }

    private func importTar(
        _ tar: any ByteSource, over chain: LayerChain, diffID: Digest?
    ) throws -> LayerDescriptor {
        let pinned = chain.layers.map(\.id)
        try store.pin(pinned)
        defer { store.unpin(pinned) }
        let staging = try store.makeStaging()
        defer { staging.remove() }
        let stream = ArchiveStream(tar, .hashed)
        var layout = ArchiveLayout(over: try store.tree(of: chain))
        try layout.read(stream) { member, reader, number in
            try write(member, from: &reader, to: staging.filePath(number))
        }
        let actual = try stream.digest()
        if let diffID, diffID != actual { throw ArchiveError.wrongDiffID(expected: diffID, actual: actual) }
        let manifest = try layout.finish()
        if !store.contains(manifest.id) {
            var builder = try LayerMaterializer(manifest, at: staging.layer.contentPath)
            try builder.makeDirectories()
            for (path, content) in layout.contents {
                guard let entry = manifest.entry(at: path), case .file(let size, _) = entry.kind else { continue }
                switch content {
                case .data(let number): try builder.place(staging.filePath(number), as: entry)
                case .lower(let layer, let source):
                    let lower = try FileDescriptor.directory(store.contentPath(of: layer))
                    let from = try lower.file(beneath: source, O_RDONLY)
                    try FileContent.copy(from: from, to: builder.makeFile(entry), size: size, path)
                }
            }
            try builder.finish()
            try store.seal(staging.layer, as: manifest, staging.writes)
        }
        return LayerDescriptor(id: manifest.id, bytes: manifest.contentBytes, diffID: actual)
    }

    /// Writes an entry's content to its own file, chunking and hashing it on the way.
    private func write(_ member: TarEntry, from reader: inout TarReader, to path: String) throws -> ChunkedContent {
        let file = try FileDescriptor.file(path, O_RDWR | O_CREAT | O_EXCL, mode: 0o600)
        var cutter = ContentChunker(size: member.size, hashRanges: store.checksums.recording(ContentChunker.hash))
        var position: Int64 = 0
        try reader.content(of: member) { piece, offset in
            cutter.update(zeros: offset - position)
            cutter.update(piece)
            try file.writeSparse(piece, at: offset, path)
            position = offset + Int64(piece.count)
        }
        cutter.update(zeros: member.size - position)
        // The file may end in a hole.
        guard ftruncate(file.number, off_t(member.size)) == 0 else { throw SnapshotError.last("ftruncate", path) }
        return cutter.finish()
    }

    // MARK: Export

    /// Writes a layer as an uncompressed OCI layer archive.
    ///
    /// A layer produces the same bytes on every node. `latest`, in Unix seconds, clamps the file times. `headerWritten`
    /// is called between each entry's header and its content.
    ///
    /// - Returns: the diff id, which is the digest of all bytes written.
    /// - Throws: the errors of `sink`; `SnapshotError`, with `.corruptLayer` before any damaged byte is written.
    package func exportTar(
        _ layer: Digest, latest: Int64? = nil, to sink: (UnsafeRawBufferPointer) throws -> Void,
        headerWritten: (TarEntry) -> Void = { _ in }
    ) throws -> Digest {
        try store.pin([layer])
        defer { store.unpin([layer]) }
        let manifest = try store.manifest(of: layer)
        let reader = try LayerFileReader(layer, in: store)
        var hasher = DigestHasher()
        func write(_ bytes: UnsafeRawBufferPointer) throws {
            hasher.update(bytes)
            try sink(bytes)
        }
        for var entry in ArchiveListing.order(of: manifest) {
            if let latest { entry.modified = min(entry.modified, FileTime(seconds: latest)) }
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
