internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Synchronization
internal import Transfer

/// A layer that is being pulled, in its own directory in `pulls`.
///
/// Chunks are verified and written in place, in any order and from several threads. The directory survives restarts. A
/// resumed pull hashes its content again, which detects torn writes and needs no separate progress record.
final class PulledLayer: Sendable {
    let manifest: LayerManifest
    let table: ChunkTable
    let layer: LayerDirectory
    /// Whether the directory is new, so that this object created every file in it.
    let isFresh: Bool
    /// The entries whose metadata was set when their only chunk was stored.
    private let settled: Mutex<[Bool]>

    /// Receives the checksums of verified chunks.
    private let checksums: ChecksumCache?

    init(_ manifest: LayerManifest, in directory: String, checksums: ChecksumCache? = nil) throws(SnapshotError) {
        self.checksums = checksums
        self.manifest = manifest
        layer = LayerDirectory(path: directory + "/layer")
        table = ChunkTable(manifest)
        settled = Mutex([Bool](repeating: false, count: manifest.entries.count))
        isFresh = access(layer.contentPath, F_OK) != 0
        for path in [directory, layer.path, layer.contentPath] { try makeDirectory(path) }
        var builder = try LayerMaterializer(manifest, at: layer.contentPath)
        try builder.makeDirectories()
    }

    /// Durably marks the layer as unsynced, unless it is small enough to be synced before it is published.
    func mark(_ disk: DiskCalls) throws(SnapshotError) {
        if !LayerDirectory.isSyncedSingly(manifest) { try layer.markUnsynced(disk) }
    }

    // MARK: Resuming

    /// Returns, by ordinal, whether each chunk is present and correct at all of its locations.
    func present() throws(SnapshotError) -> [Bool] {
        guard !isFresh else { return [Bool](repeating: false, count: table.chunks.count) }
        var places: [[(ordinal: Int, offset: Int64)]] = Array(repeating: [], count: manifest.entries.count)
        for ordinal in table.chunks.indices {
            for place in table.locations(of: ordinal) { places[place.entry].append((ordinal, place.offset)) }
        }
        let files = places.indices.filter { !places[$0].isEmpty }
        let work = places
        let found = Mutex([Bool](repeating: true, count: table.chunks.count))
        try ParallelWork.forEach(files.count) { index throws(SnapshotError) in
            let missing = try self.missing(files[index], work[files[index]])
            guard !missing.isEmpty else { return }
            found.withLock { for ordinal in missing { $0[ordinal] = false } }
        }
        return found.withLock { $0 }
    }

    /// Returns the ordinals of a file's chunks that are missing or corrupt.
    private func missing(
        _ entry: Int, _ chunks: [(ordinal: Int, offset: Int64)]
    ) throws(SnapshotError) -> [Int] {
        guard case .file(let size, _) = manifest.entries[entry].kind else { return [] }
        let root = try FileDescriptor.directory(layer.contentPath)
        let all = chunks.map(\.ordinal)
        let file: FileDescriptor
        do throws(SnapshotError) {
            file = try root.file(beneath: manifest.entries[entry].path, O_RDONLY | O_NONBLOCK)
        } catch { return all }
        var status = stat()
        guard fstat(file.number, &status) == 0, status.st_mode & S_IFMT == S_IFREG else { return all }
        // A short file is extended by `finish`; a file that is too long is not from this pull.
        guard Int64(status.st_size) <= size, size > Int64(ChunkedContent.blockBytes) || Int64(status.st_size) == size
        else { return all }
        let longest = chunks.reduce(0) { max($0, table.chunks[$1.ordinal].length) }
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: longest, alignment: 64)
        defer { buffer.deallocate() }
        var missing: [Int] = []
        for (ordinal, offset) in chunks {
            let chunk = table.chunks[ordinal]
            let bytes = UnsafeMutableRawBufferPointer(rebasing: buffer[..<chunk.length])
            let isPresent = try Self.fill(
                bytes, from: file, at: offset, size: Int64(status.st_size), manifest.entries[entry])
            if !isPresent || Digest.of(UnsafeRawBufferPointer(bytes)) != chunk.digest { missing.append(ordinal) }
        }
        return missing
    }

    /// Reads a chunk; returns false if the file ends or has a hole there.
    private static func fill(
        _ bytes: UnsafeMutableRawBufferPointer, from file: FileDescriptor, at offset: Int64, size: Int64,
        _ entry: LayerEntry
    ) throws(SnapshotError) -> Bool {
        guard offset + Int64(bytes.count) <= size else { return false }
        // A chunk never starts with a block of zeros, so one that lies entirely in a hole was not received.
        if bytes.count >= ChunkedContent.blockBytes {
            let data = try FileContent.nextData(of: file, from: offset, size: size, entry.path)
            guard data.lowerBound < offset + Int64(bytes.count) else { return false }
        }
        return try file.fill(bytes, at: offset, entry.displayPath)
    }

    // MARK: Storing

    /// Verifies and stores the chunks of `ranges`, whose bytes are concatenated in `parts`.
    ///
    /// - Returns: the ordinal of the first corrupt chunk, or nil. The chunks before it are stored.
    func store(_ ranges: [Range<Int>], _ parts: [ArraySlice<UInt8>]) throws(SnapshotError) -> Int? {
        var storing = try ChunkStoring(self, ranges)
        for part in parts {
            let taken = part.withUnsafeBytes { bytes in
                Result { () throws(SnapshotError) in try storing.take(bytes) }
            }
            if let wrong = try taken.get() { return wrong }
        }
        return nil
    }

    /// Stores complete chunks.
    ///
    /// Layer order is fastest, because adjacent chunks share open files and directories.
    struct WholeChunks: ~Copyable {
        private let target: PulledLayer
        private var writer: ChunkWriter

        init(of target: PulledLayer) throws(SnapshotError) {
            self.target = target
            writer = try ChunkWriter(target.manifest, at: target.layer.contentPath, isFresh: target.isFresh)
        }

        /// Verifies and stores one chunk; returns whether it matched its digest.
        mutating func store(_ ordinal: Int, _ bytes: UnsafeRawBufferPointer) throws(SnapshotError) -> Bool {
            guard Digest.of(bytes) == target.table.chunks[ordinal].digest else { return false }
            target.checksums?.insert(bytes, for: target.table.chunks[ordinal].digest)
            for place in target.table.locations(of: ordinal) {
                try writer.write(bytes, at: place, 0)
                if try writer.complete(place) { target.settled.withLock { $0[place.entry] = true } }
            }
            return true
        }
    }

    /// Stores a sequence of chunks that arrives in arbitrary parts.
    private struct ChunkStoring: ~Copyable {
        private let target: PulledLayer
        private let ordinals: [Int]
        private var writer: ChunkWriter
        private var index = 0
        /// The number of bytes of the current chunk that earlier parts contained.
        private var done = 0
        private var hasher = DigestHasher()
        private var checksum: UInt32 = 0

        init(_ target: PulledLayer, _ ranges: [Range<Int>]) throws(SnapshotError) {
            self.target = target
            ordinals = Array(ranges.joined())
            writer = try ChunkWriter(target.manifest, at: target.layer.contentPath, isFresh: target.isFresh)
        }

        /// Consumes the next bytes; returns the ordinal of a corrupt chunk, if any.
        ///
        /// A chunk that spans parts is written before it is verified, but does not count as stored until then.
        mutating func take(_ bytes: UnsafeRawBufferPointer) throws(SnapshotError) -> Int? {
            var position = 0
            while position < bytes.count, index < ordinals.count {
                let chunk = target.table.chunks[ordinals[index]]
                let count = min(chunk.length - done, bytes.count - position)
                let piece = UnsafeRawBufferPointer(rebasing: bytes[position..<position + count])
                let isWhole = done + count == chunk.length
                if let digest = digest(with: piece, isWhole), digest != chunk.digest { return ordinals[index] }
                checksum = ChecksumCache.checksum(piece, after: done == 0 ? 0 : checksum)
                if isWhole { target.checksums?.insert(checksum, for: chunk.digest) }
                for place in target.table.locations(of: ordinals[index]) {
                    try writer.write(piece, at: place, Int64(done))
                    if isWhole, try writer.complete(place) { target.settled.withLock { $0[place.entry] = true } }
                }
                position += count
                done = isWhole ? 0 : done + count
                index += isWhole ? 1 : 0
            }
            return nil
        }

        private mutating func digest(with piece: UnsafeRawBufferPointer, _ isWhole: Bool) -> Digest? {
            if isWhole, done == 0 { return Digest.of(piece) }
            hasher.update(piece)
            guard isWhole else { return nil }
            defer { hasher = DigestHasher() }
            return hasher.finish()
        }
    }

    /// Creates the entries without content and sets all metadata, once every chunk is stored.
    func finish() throws(SnapshotError) {
        let done = settled.withLock { $0 }
        var builder = try LayerMaterializer(manifest, at: layer.contentPath)
        for entry in manifest.entries {
            guard case .file(let size, let content) = entry.kind, size == 0 || !content.pieces.isEmpty else { continue }
            let file = try builder.openFile(entry)
            guard ftruncate(file.number, off_t(size)) == 0 else { throw .last("ftruncate", entry.displayPath) }
        }
        try builder.finish { done[$0] }
    }
}

/// Writes chunks into the files of a layer that is being pulled; layer order is fastest.
private struct ChunkWriter: ~Copyable {
    private let manifest: LayerManifest
    private let isFresh: Bool
    private var builder: LayerMaterializer
    private var file: (entry: Int, descriptor: FileDescriptor)?

    init(_ manifest: LayerManifest, at path: String, isFresh: Bool) throws(SnapshotError) {
        self.manifest = manifest
        self.isFresh = isFresh
        builder = try LayerMaterializer(manifest, at: path)
    }

    /// Writes a piece of the chunk at `place`, `offset` bytes after its start.
    mutating func write(
        _ bytes: UnsafeRawBufferPointer, at place: ChunkTable.Location, _ offset: Int64
    ) throws(SnapshotError) {
        let file = try open(place.entry)
        try file.write(bytes, at: place.offset + offset, manifest.entries[place.entry].displayPath)
    }

    /// Completes the verified chunk at `place`; returns whether that completed its file, including metadata.
    mutating func complete(_ place: ChunkTable.Location) throws(SnapshotError) -> Bool {
        let entry = manifest.entries[place.entry]
        guard case .file(let size, let content) = entry.kind, content.pieces.isEmpty else { return false }
        let file = try open(place.entry)
        // A damaged layer may have extra bytes at the end.
        if !isFresh, ftruncate(file.number, off_t(size)) != 0 { throw .last("ftruncate", entry.displayPath) }
        try LayerMaterializer.setMetadata(of: entry, on: file, isNew: isFresh)
        return true
    }

    private mutating func open(_ entry: Int) throws(SnapshotError) -> FileDescriptor {
        if let file, file.entry == entry { return file.descriptor }
        // Close the previous file before opening the next.
        file = nil
        let descriptor = try builder.openFile(manifest.entries[entry])
        file = (entry, descriptor)
        return descriptor
    }
}
