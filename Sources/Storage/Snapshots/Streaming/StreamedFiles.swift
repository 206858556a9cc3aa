internal import Fuse
internal import OCI
internal import Synchronization
internal import Tasks
internal import Transfer

/// The files of layers that are being pulled, at the paths that they will have in the `FileStore`.
final class StreamedFiles: FuseFiles {
    /// Inode 1 is the root, 2 the store's directory, and the next 256 are its directories by their one-byte names.
    private static let firstDirectory: UInt64 = 3
    private static let firstFile = firstDirectory + 256

    /// A chunk or hole, its offset in the file, and those of its bytes that are read.
    private typealias Part = (piece: ChunkedContent.Piece, offset: Int64, range: Range<Int>)

    /// Settled when the pull has ended.
    let arrival = Promise<Void>()
    /// Fails if the pull or a read fails, and is never fulfilled.
    let failure = Promise<Void>()
    let remote: RemoteChunks
    private let store: SnapshotStore
    private let manifests: [LayerManifest]
    private let files: [(key: FileKey, layer: Int, entry: Int)]
    private let indices: [FileKey: Int]
    /// The offsets of the pieces of the files that have been read, by inode.
    private let offsets = Mutex<[UInt64: [Int64]]>([:])
    private let waits = Mutex((count: 0, since: ContinuousClock.now, total: Duration.zero))

    init(of manifests: [LayerManifest], in store: SnapshotStore, from sources: StreamedChain.Sources) {
        (self.manifests, self.store) = (manifests, store)
        remote = RemoteChunks(ofBytes: manifests.reduce(0) { $0 + $1.contentBytes }, from: sources)
        files = manifests.enumerated().flatMap { layer, manifest in
            manifest.entries.enumerated().compactMap { index, entry in
                store.files.key(of: entry.kind).map { ($0, layer, index) }
            }
        }
        indices = Dictionary(zip(files.map(\.key), files.indices)) { first, _ in first }
    }

    /// The time for which anything has waited for the network.
    var waited: Duration { waits.withLock { $0.total + ($0.count > 0 ? .now - $0.since : .zero) } }

    /// Adds or removes a waiter.
    func countWaiters(_ change: Int) {
        waits.withLock { waits in
            if waits.count > 0 { waits.total += .now - waits.since }
            (waits.count, waits.since) = (waits.count + change, .now)
        }
    }

    func inode(named name: [UInt8], in directory: UInt64) -> UInt64? {
        switch directory {
        case 1: return name.elementsEqual(FileStore.name.utf8) ? 2 : nil
        case 2: return name.count == 1 ? Self.firstDirectory + UInt64(name[0]) : nil
        default:
            let key = FileKey(digits: [UInt8(truncatingIfNeeded: directory - Self.firstDirectory)] + name)
            return key.flatMap { indices[$0] }.map { Self.firstFile + UInt64($0) }
        }
    }

    func size(of inode: UInt64) -> Int64? {
        guard inode >= Self.firstFile else { return nil }
        let file = files[Int(inode - Self.firstFile)]
        guard case .file(let size, _) = manifests[file.layer].entries[file.entry].kind else { return nil }
        return size
    }

    func read(_ range: Range<Int64>, of inode: UInt64) async -> [UInt8]? {
        let file = files[Int(inode - Self.firstFile)]
        let manifest = manifests[file.layer]
        let entry = manifest.entries[file.entry]
        guard case .file(let size, let content) = entry.kind else { return nil }
        let parts = parts(in: range, of: content.allPieces(size: size), inode: inode)
        do {
            if arrival.outcome == nil, !store.contains(manifest.id) {
                countWaiters(1)
                defer { countWaiters(-1) }
                let fetched = try await firstToEnd {
                    try await self.fetch(parts, of: manifest)
                } or: {
                    try await self.arrival.value
                    return nil
                }
                if let fetched { return fetched }
                try await arrival.value
            }
            return try await BlockingThread.runPooled { [store] in
                let file = try store.open(entry.kind, at: entry.path, of: manifest.id)
                let reader = LayerFileReader(manifest.id, in: store)
                defer { withExtendedLifetime(reader) {} }
                return try parts.reduce(into: [UInt8]()) { bytes, part in
                    guard let digest = part.piece.digest else {
                        return bytes += repeatElement(0, count: part.range.count)
                    }
                    let chunk = try reader.chunk(
                        digest, length: Int(part.piece.length), at: part.offset, of: file, entry.path)
                    bytes += UnsafeRawBufferPointer(rebasing: chunk[part.range])
                }
            }
        } catch {
            failure.fail(error)
            return nil
        }
    }

    private func parts(in range: Range<Int64>, of pieces: [ChunkedContent.Piece], inode: UInt64) -> [Part] {
        let starts = offsets.withLock { offsets in
            let starts = offsets[inode] ?? pieces.reduce(into: [Int64(0)]) { $0.append($0[$0.count - 1] + $1.length) }
            offsets[inode] = starts
            return starts
        }
        var (low, high) = (0, pieces.count)
        while high - low > 1 {
            let middle = (low + high) / 2
            if starts[middle] <= range.lowerBound { low = middle } else { high = middle }
        }
        return (low..<pieces.count).prefix { starts[$0] < range.upperBound }.map { index in
            let (start, part) = (starts[index], range.clamped(to: starts[index]..<starts[index + 1]))
            return (pieces[index], start, Int(part.lowerBound - start)..<Int(part.upperBound - start))
        }
    }

    /// Returns nil if the reader has to wait for the pull.
    private func fetch(_ parts: [Part], of manifest: LayerManifest) async throws -> [UInt8]? {
        var bytes: [UInt8] = []
        for (piece, _, part) in parts {
            guard let digest = piece.digest else {
                bytes += repeatElement(0, count: part.count)
                continue
            }
            guard let chunk = try await remote.chunk(digest, of: manifest), chunk.count == piece.length else {
                return nil
            }
            bytes += chunk.dropFirst(part.lowerBound).prefix(part.count)
        }
        return bytes
    }
}
