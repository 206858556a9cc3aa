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
    /// The most files that one thread of a resumed pull keeps open, so that the disk reads them together.
    private static let readaheadFiles = 32

    let manifest: LayerManifest
    let table: ChunkTable
    let layer: LayerDirectory
    /// Whether the directory is new, so that this object created every file in it.
    let isFresh: Bool
    /// The entries whose metadata was set when their only chunk was stored.
    fileprivate let settled: Mutex<[Bool]>

    /// Receives the checksums of verified chunks.
    fileprivate let checksums: ChecksumCache?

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
        let root = try FileDescriptor.directory(layer.contentPath)
        let run = max(1, min(Self.readaheadFiles, files.count / Self.readaheadFiles))
        try ParallelWork.forEach((files.count + run - 1) / run) { turn throws(SnapshotError) in
            let batch = files[(turn * run)...].prefix(run)
            let opened = batch.map { try? root.file(beneath: self.manifest.entries[$0].path, O_RDONLY | O_NONBLOCK) }
            for file in opened { file?.startReadahead() }
            for (entry, file) in zip(batch, opened) {
                let missing = try self.missing(entry, work[entry], in: file)
                found.withLock { for ordinal in missing { $0[ordinal] = false } }
            }
        }
        return found.withLock { $0 }
    }

    /// Returns the ordinals of a file's chunks that are missing or corrupt.
    ///
    /// It sets the metadata of a file whose only chunk is correct.
    private func missing(
        _ entry: Int, _ chunks: [(ordinal: Int, offset: Int64)], in file: FileDescriptor?
    ) throws(SnapshotError) -> [Int] {
        guard case .file(let size, let content) = manifest.entries[entry].kind else { return [] }
        let all = chunks.map(\.ordinal)
        guard let file, let status = file.status, status.isRegularFile else { return all }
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
        if missing.isEmpty, content.pieces.isEmpty, Int64(status.st_size) == size {
            try LayerMaterializer.setMetadata(of: manifest.entries[entry], on: file, isNew: false)
            settled.withLock { $0[entry] = true }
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
        let ordinals = Array(ranges.joined())
        var writer = try ChunkWriter(of: self)
        var index = 0
        for part in parts {
            var rest = part
            while !rest.isEmpty, index < ordinals.count {
                let piece = rest.prefix(table.chunks[ordinals[index]].length - writer.pendingBytes)
                rest = rest.dropFirst(piece.count)
                let isValid = try piece.withUnsafeBufferPointer { buffer throws(SnapshotError) in
                    try writer.store(piece: UnsafeRawBufferPointer(buffer), of: ordinals[index])
                }
                guard isValid else { return ordinals[index] }
                if writer.pendingBytes == 0 { index += 1 }
            }
        }
        return nil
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

/// Verifies chunks and writes them into the files of a layer that is being pulled.
///
/// Layer order is fastest, because adjacent chunks share open files and directories.
struct ChunkWriter: ~Copyable {
    private let target: PulledLayer
    private var builder: LayerMaterializer
    private var file: (entry: Int, descriptor: FileDescriptor)?
    /// The number of bytes of an incomplete chunk that earlier calls stored.
    private(set) var pendingBytes = 0
    private var hasher = DigestHasher()
    private var checksum: UInt32 = 0

    init(of target: PulledLayer) throws(SnapshotError) {
        self.target = target
        builder = try LayerMaterializer(target.manifest, at: target.layer.contentPath)
    }

    /// Verifies and stores one chunk; returns whether it matched its digest.
    mutating func store(_ ordinal: Int, _ bytes: UnsafeRawBufferPointer) throws(SnapshotError) -> Bool {
        guard Digest.of(bytes) == target.table.chunks[ordinal].digest else { return false }
        target.checksums?.insert(bytes, for: target.table.chunks[ordinal].digest)
        try write(bytes, of: ordinal, isLast: true)
        return true
    }

    /// Stores the next piece of a chunk; returns false if that completes a corrupt chunk.
    ///
    /// A chunk in several pieces is written before it is verified, but does not count as stored until then.
    mutating func store(piece: UnsafeRawBufferPointer, of ordinal: Int) throws(SnapshotError) -> Bool {
        let chunk = target.table.chunks[ordinal]
        guard piece.count < chunk.length else { return try store(ordinal, piece) }
        hasher.update(piece)
        checksum = ChecksumCache.checksum(piece, after: pendingBytes == 0 ? 0 : checksum)
        let isLast = pendingBytes + piece.count == chunk.length
        if isLast {
            guard exchange(&hasher, with: DigestHasher()).finish() == chunk.digest else { return false }
            target.checksums?.insert(checksum, for: chunk.digest)
        }
        try write(piece, of: ordinal, isLast: isLast)
        return true
    }

    /// Writes a piece at all locations of its chunk, and sets the metadata of the files that have no other chunk.
    private mutating func write(_ piece: UnsafeRawBufferPointer, of ordinal: Int, isLast: Bool) throws(SnapshotError) {
        for place in target.table.locations(of: ordinal) {
            let (entry, file) = (target.manifest.entries[place.entry], try open(place.entry))
            try file.write(piece, at: place.offset + Int64(pendingBytes), entry.displayPath)
            guard isLast, case .file(let size, let content) = entry.kind, content.pieces.isEmpty else { continue }
            // A damaged layer may have extra bytes at the end.
            if !target.isFresh, ftruncate(file.number, off_t(size)) != 0 { throw .last("ftruncate", entry.displayPath) }
            try LayerMaterializer.setMetadata(of: entry, on: file, isNew: target.isFresh)
            target.settled.withLock { $0[place.entry] = true }
        }
        pendingBytes = isLast ? 0 : pendingBytes + piece.count
    }

    private mutating func open(_ entry: Int) throws(SnapshotError) -> FileDescriptor {
        if let file, file.entry == entry { return file.descriptor }
        // Close the previous file before opening the next.
        file = nil
        let descriptor = try builder.openFile(target.manifest.entries[entry])
        file = (entry, descriptor)
        return descriptor
    }
}
