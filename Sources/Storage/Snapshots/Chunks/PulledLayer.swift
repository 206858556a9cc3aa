internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Synchronization
package import Tasks
package import Transfer

/// A layer that is being pulled, in its own directory in `pulls`.
///
/// It has only the files that the store lacks, named by the indices of their entries. Chunks are verified and written in
/// place, in any order and from several threads. The directory survives restarts. A
/// resumed pull hashes its content again, which detects torn writes and needs no separate progress record.
package final class PulledLayer: Sendable {
    /// Threads contend within a directory, so each has only this many adjacent entries.
    private static let directoryEntries = 512

    package let manifest: LayerManifest
    package let table: ChunkTable
    private let layer: LayerDirectory
    private let account: (any DiskAccount)?
    fileprivate let snapshots: SnapshotStore
    /// Whether each entry is the first with a content that the store lacks.
    fileprivate let isWanted: [Bool]
    private let directory: String
    private let isFresh: Bool
    private let lease: FileStore.Lease

    /// Begins or resumes a pull; the caller holds the layer's lock of `PartialPulls`.
    package init(
        _ manifest: LayerManifest, in store: SnapshotStore, chargedTo account: (any DiskAccount)?
    ) throws(SnapshotError) {
        self.manifest = manifest
        self.account = account
        let directory: String = store.partialPulls.path(of: manifest.id)
        self.directory = directory
        self.snapshots = store
        layer = LayerDirectory(path: directory + "/layer")
        table = ChunkTable(manifest)
        isFresh = access(directory, F_OK) != 0
        let keys = manifest.entries.map { store.files.key(of: $0.kind) }
        lease = FileStore.Lease(keys.compactMap(\.self), in: store.files)
        var seen: Set<FileKey> = []
        isWanted = keys.map { $0.map { seen.insert($0).inserted && !store.files.contains($0) } ?? false }
        for path in [directory, layer.path] { try makeDirectory(path) }
        for group in Set(wanted.map { $0 / Self.directoryEntries }) { try makeDirectory(directory + "/\(group)") }
        try layer.write(manifest)
    }

    /// Makes a removed layer a partial pull, whose files are hard links to those that no mountable layer has.
    static func salvage(_ manifest: LayerManifest, of store: SnapshotStore) throws(SnapshotError) {
        let directory = store.partialPulls.path(of: manifest.id)
        FileTree.remove(directory)
        for path in [directory, directory + "/layer"] { try makeDirectory(path) }
        try LayerDirectory(path: directory + "/layer").write(manifest)
        for (index, entry) in manifest.entries.enumerated() {
            guard let key = store.files.key(of: entry.kind) else { continue }
            try makeDirectory(directory + "/\(index / directoryEntries)")
            _ = try store.files.firstCopy(of: key, in: { $0?.state.withLock(\.isRetired) ?? true }) { copy -> Int32? in
                // The pull repairs a file in place, which must not change another one.
                guard copy.status.st_nlink == 1 else { return nil }
                return linkat(
                    copy.entry.directory.number, copy.entry.path.cString, AT_FDCWD, directory + "/" + name(of: index), 0
                )
            }
        }
    }

    private var wanted: [Int] { isWanted.indices.filter { isWanted[$0] } }

    private static func name(of entry: Int) -> String { "\(entry / directoryEntries)/\(entry)" }

    private func path(of entry: Int) -> String { directory + "/" + Self.name(of: entry) }

    fileprivate func open(_ entry: Int) throws(SnapshotError) -> FileDescriptor {
        try .file(path(of: entry), O_WRONLY | O_CREAT | O_NOFOLLOW, mode: 0o600)
    }

    /// Whether a chunk is part of a file that the store lacks.
    package func needs(_ ordinal: Int) -> Bool { table.locations(of: ordinal).contains { isWanted[$0.entry] } }

    /// Durably marks the layer as unsynced, unless it is small enough to be synced before it is published.
    package func mark() throws(SnapshotError) {
        if wanted.count > Durability.filesSyncedSinglyMax { try snapshots.durability.deferSync(of: layer) }
    }

    // MARK: Resuming

    /// Returns, by ordinal, whether a chunk is needed, and already correct wherever it is needed.
    package func resume() throws(SnapshotError) -> [Bool] {
        guard !isFresh else { return [Bool](repeating: false, count: table.chunks.count) }
        var places: [Int: [(ordinal: Int, offset: Int64)]] = [:]
        for ordinal in table.chunks.indices {
            for place in table.locations(of: ordinal) {
                places[place.entry, default: []].append((ordinal, place.offset))
            }
        }
        let files = wanted
        let found = Mutex(table.chunks.indices.map(needs))
        try ParallelWork.forEach(files.count, inBatchesOf: 16) { [places] batch throws(SnapshotError) in
            let reader = LayerFileReader(manifest.id, in: snapshots)
            for entry in files[batch] {
                let (file, path) = (resumable(entry, reader), manifest.entries[entry].path)
                if file == nil, let failure = FileTree.remove(self.path(of: entry)) { throw SnapshotError(failure) }
                for (ordinal, offset) in places[entry] ?? [] {
                    let chunk = table.chunks[ordinal]
                    // A chunk that lies entirely in a hole was not received, and need not be hashed.
                    let end = offset + Int64(chunk.length)
                    if let file, (try? FileContent.nextData(of: file, from: offset, size: end, path))?.isEmpty == false,
                        (try? Digest.of(reader.fill(chunk.length, at: offset, of: file, path))) == chunk.digest
                    {
                        continue
                    }
                    found.withLock { $0[ordinal] = false }
                }
            }
        }
        return found.withLock { $0 }
    }

    /// Opens what an earlier pull or a quarantine has left of a file, unless writing its chunks could not repair it.
    private func resumable(_ index: Int, _ reader: LayerFileReader) -> FileDescriptor? {
        let entry = manifest.entries[index]
        guard case .file(let size, let content) = entry.kind,
            let file = try? FileDescriptor.file(path(of: index), O_RDONLY | O_NONBLOCK | O_NOFOLLOW),
            let status = file.status, status.isRegularFile, Int64(status.st_size) <= size
        else { return nil }
        var offset: Int64 = 0
        for piece in content.pieces {
            let range = offset..<offset + piece.length
            if piece.digest == nil, (try? reader.verifyHole(range, of: file, entry.path)) == nil { return nil }
            offset = range.upperBound
        }
        return file
    }

    // MARK: Storing

    /// Verifies and stores the chunks of `ranges`, whose bytes are concatenated in `parts`.
    ///
    /// - Returns: the ordinal of the first corrupt chunk, or nil. The chunks before it are stored.
    package func store(_ ranges: [Range<Int>], _ parts: [ArraySlice<UInt8>]) throws(SnapshotError) -> Int? {
        let ordinals = Array(ranges.joined())
        var writer = ChunkWriter(of: self)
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

    /// Moves the layer into the store once every chunk is stored; a large one is synced later.
    package func seal() throws(SnapshotError) {
        var new = NewFiles(root: directory)
        for index in wanted {
            guard case .file(let size, let content) = manifest.entries[index].kind else { continue }
            new.paths[content] = Array(Self.name(of: index).utf8)
            guard let last = content.pieces.last, last.digest == nil else { continue }
            let file = try open(index)
            defer { withExtendedLifetime(file) {} }
            guard ftruncate(file.number, off_t(size)) == 0 else { throw .last("ftruncate", path(of: index)) }
        }
        try snapshots.seal(manifest, in: layer, new: new, nil, table: table, chargedTo: account)
        FileTree.remove(directory)
    }
}

/// Verifies chunks and writes them into the files of a layer that is being pulled.
///
/// Layer order is fastest, because adjacent chunks share open files.
package struct ChunkWriter: ~Copyable {
    private let target: PulledLayer
    private var file: (entry: Int, descriptor: FileDescriptor)?
    /// The number of bytes of an incomplete chunk that earlier calls stored.
    private(set) var pendingBytes = 0
    private var hasher = DigestHasher()
    private var checksum: UInt32 = 0

    package init(of target: PulledLayer) { self.target = target }

    /// Verifies and stores one chunk; returns whether it matched its digest.
    package mutating func store(_ ordinal: Int, _ bytes: UnsafeRawBufferPointer) throws(SnapshotError) -> Bool {
        guard Digest.of(bytes) == target.table.chunks[ordinal].digest else { return false }
        target.snapshots.checksums.insert(bytes, for: target.table.chunks[ordinal].digest)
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
            target.snapshots.checksums.insert(checksum, for: chunk.digest)
        }
        try write(piece, of: ordinal, isLast: isLast)
        return true
    }

    /// Writes a piece wherever its chunk is needed.
    private mutating func write(_ piece: UnsafeRawBufferPointer, of ordinal: Int, isLast: Bool) throws(SnapshotError) {
        for place in target.table.locations(of: ordinal) where target.isWanted[place.entry] {
            let (entry, file) = (target.manifest.entries[place.entry], try open(place.entry))
            try file.write(piece, at: place.offset + Int64(pendingBytes), entry.displayPath)
        }
        pendingBytes = isLast ? 0 : pendingBytes + piece.count
    }

    private mutating func open(_ entry: Int) throws(SnapshotError) -> FileDescriptor {
        if let file, file.entry == entry { return file.descriptor }
        // Close the previous file before opening the next.
        file = nil
        let descriptor = try target.open(entry)
        file = (entry, descriptor)
        return descriptor
    }
}
