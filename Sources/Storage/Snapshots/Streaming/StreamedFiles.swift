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

    /// Settled when the pull has ended.
    let arrival = Promise<Void>()
    /// Fails if the pull or a read fails, and is never fulfilled.
    let failure = Promise<Void>()
    let remote: RemoteChunks
    private let store: SnapshotStore
    private let manifests: [LayerManifest]
    private let files: [(key: FileKey, layer: Int, entry: Int)]
    private let indices: [FileKey: Int]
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
    var waited: Duration { waits.withLock(\.total) }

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
        do {
            if arrival.outcome == nil, !store.contains(manifest.id) {
                countWaiters(1)
                defer { countWaiters(-1) }
                let fetched = try await firstToEnd {
                    try await self.fetch(range, of: content, size: size, in: manifest)
                } or: {
                    try await self.arrival.value
                    return nil
                }
                if let fetched { return fetched }
                try await arrival.value
            }
            // Pooled threads may be waiting for this read.
            return try await BlockingThread.run { [store] in
                var bytes: [UInt8] = []
                try LayerFileReader(manifest.id, in: store)
                    .read(entry.path, size: size, content: content, range: range) { bytes += $0 }
                return bytes
            }
        } catch {
            failure.fail(error)
            return nil
        }
    }

    /// Returns nil if the reader has to wait for the pull.
    private func fetch(
        _ range: Range<Int64>, of content: ChunkedContent, size: Int64, in manifest: LayerManifest
    ) async throws -> [UInt8]? {
        var (bytes, offset) = ([UInt8](), Int64(0))
        for piece in content.allPieces(size: size) {
            defer { offset += piece.length }
            let part = range.clamped(to: offset..<offset + piece.length)
            guard !part.isEmpty else { continue }
            guard let digest = piece.digest else {
                bytes += repeatElement(0, count: part.count)
                continue
            }
            guard let chunk = try await remote.chunk(digest, of: manifest), chunk.count == piece.length else {
                return nil
            }
            bytes += chunk.dropFirst(Int(part.lowerBound - offset)).prefix(part.count)
        }
        return bytes
    }
}
