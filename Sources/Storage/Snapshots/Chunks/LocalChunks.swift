internal import Glibc
package import OCI
internal import Synchronization
package import Transfer

/// The chunks of a layer that exist in other local layers.
package struct LocalChunks: Sendable {
    package struct Source: Sendable {
        package var ordinal: Int
        package var layer: Digest
        var place: ChunkTable.Location
    }

    private static let layersMin: Int = 32
    /// Transferring this many bytes takes less time than searching one more layer.
    private static let bytesPerLayer: Int = 512

    /// Sorted by layer and file, so that adjacent chunks are read together.
    package let sources: [Source]

    /// Looks up the selected chunks of `table` in the indexes of the most recently used layers.
    package init(_ table: ChunkTable, isSelected: [Bool], in store: SnapshotStore) throws {
        var wanted = table.chunks.indices.filter { isSelected[$0] }
            .map { (key: table.chunks[$0].digest.firstWord, ordinal: $0) }.sorted { $0.key < $1.key }
        var sources: [Source] = []
        let bytes: Int = wanted.reduce(0) { $0 + table.chunks[$1.ordinal].length }
        let layersMax: Int = min(LayerInventory.recentMax, Self.layersMin + bytes / Self.bytesPerLayer)
        for layer in store.withInventory({ $0.recent(layersMax) }) {
            guard !wanted.isEmpty else { break }
            var found: Set<Int> = []
            ChunkIndexFile.search(store.directory(of: layer).chunksPath, keys: wanted.map(\.key)) { position, record in
                let ordinal = wanted[position].ordinal
                guard Int(record.length) == table.chunks[ordinal].length else { return }
                found.insert(ordinal)
                let place = ChunkTable.Location(entry: Int(record.entry), offset: Int64(clamping: record.offset))
                sources.append(Source(ordinal: ordinal, layer: layer, place: place))
            }
            if !found.isEmpty { wanted.removeAll { found.contains($0.ordinal) } }
        }
        self.sources = sources.sorted { left, right in
            left.layer == right.layer
                ? (left.place.entry, left.place.offset) < (right.place.entry, right.place.offset)
                : left.layer < right.layer
        }
    }

    /// Copies the chunks that `target` needs, if they match their digests; returns their ordinals and total size.
    package func copy(
        to target: PulledLayer, in store: SnapshotStore
    ) throws(SnapshotError) -> (ordinals: [Int], bytes: Int64) {
        let sources = sources.filter { target.needs($0.ordinal) }
        var batches: [ArraySlice<Source>] = []
        var start = 0
        // A batch is at most as large as a pack, and comes from one layer.
        var bytes = 0
        for index in sources.indices {
            let length = target.table.chunks[sources[index].ordinal].length
            if index > start,
                sources[index].layer != sources[start].layer
                    || bytes + length > TransferMessage.packBytesMax
            {
                batches.append(sources[start..<index])
                start = index
                bytes = 0
            }
            bytes += length
        }
        if start < sources.count { batches.append(sources[start...]) }
        let work = batches
        let done = Mutex([Int]())
        try ParallelWork.forEach(work.count) { index throws(SnapshotError) in
            let copied = try Self.copy(work[index], to: target, in: store)
            done.withLock { $0 += copied }
        }
        let ordinals = done.withLock { $0 }
        return (ordinals, ordinals.reduce(0) { $0 + Int64(target.table.chunks[$1].length) })
    }

    private static func copy(
        _ sources: ArraySlice<Source>, to target: PulledLayer, in store: SnapshotStore
    ) throws(SnapshotError) -> [Int] {
        guard let layer = sources.first?.layer, let manifest = try? store.manifest(of: layer) else { return [] }
        var reader = ChunkReader(manifest, in: store)
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: FastCDC.chunkBytesMax, alignment: 64)
        defer { buffer.deallocate() }
        var chunks = ChunkWriter(of: target)
        var copied: [Int] = []
        for source in sources where source.place.entry < manifest.entries.count {
            let length = target.table.chunks[source.ordinal].length
            let bytes = UnsafeMutableRawBufferPointer(rebasing: buffer[..<length])
            // After a stale index entry or a damaged file, the chunk is pulled like any other.
            do throws(SnapshotError) { try reader.read(into: bytes, from: source.place) } catch { continue }
            if try chunks.store(source.ordinal, UnsafeRawBufferPointer(bytes)) { copied.append(source.ordinal) }
        }
        return copied
    }
}
