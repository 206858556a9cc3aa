internal import OCI
internal import Snapshots
internal import Transfer

/// The earlier versions of a layer's files, as bases for delta transfers.
///
/// The local layers that supplied the most reused chunks are assumed to be the earlier versions.
struct DeltaBases: Sendable {
    /// More layers would gain little: a layer usually has one predecessor, and a base image may be a second.
    private static let layersMax = 2
    /// The maximum distance that a chunk is assumed to have moved within its file.
    private static let shiftMax: Int64 = 1 << 20
    /// The maximum assumed ratio of old to new file size, which bounds the base of a pack.
    private static let scaleMax = 2.0

    /// The base layers; the caller must pin them.
    let layers: [Digest]
    private let manifests: [Digest: LayerManifest]
    private let renamed: [Digest: RenamedFiles]
    /// The chunks that the new version retains; they are not the base of any missing chunk.
    private let unchanged: Set<Digest>

    /// Chooses the bases from `local`, the layer's chunks that were found on this node.
    init(_ local: LocalChunks, of target: PulledLayer, in store: SnapshotStore) {
        let table = target.table
        var bytes: [Digest: Int] = [:]
        for source in local.sources { bytes[source.layer, default: 0] += table.chunks[source.ordinal].length }
        let most = bytes.sorted { ($0.value, $1.key) > ($1.value, $0.key) }.prefix(Self.layersMax).map(\.key)
        var manifests: [Digest: LayerManifest] = [:]
        for layer in most { manifests[layer] = try? store.manifest(of: layer) }
        self.manifests = manifests
        renamed = manifests.mapValues { RenamedFiles(of: $0, in: target.manifest) }
        layers = most.filter { manifests[$0] != nil }
        unchanged = layers.isEmpty ? [] : Set(table.chunks.map(\.digest))
    }

    /// Returns the old chunks near the positions of `chunks`, which are in file order; nil if there are none.
    func base(of chunks: [ChunkTable.Chunk], in file: LayerEntry) -> PatchBase? {
        guard let first = chunks.first, let last = chunks.last, case .file(let newSize, _) = file.kind else {
            return nil
        }
        for layer in layers {
            guard let manifest = manifests[layer] else { continue }
            let there = manifest.lowerBound(of: file.path)
            let isPresent = there < manifest.entries.count && manifest.entries[there].path == file.path
            guard let entry = isPresent ? there : renamed[layer]?.predecessor(of: file),
                case .file(let size, let content) = manifest.entries[entry].kind
            else { continue }
            var changed: [PatchBase.Extent] = []
            content.forEachChunk(size: size) { _, offset, length, digest in
                guard !unchanged.contains(digest) else { return }
                changed.append(
                    PatchBase.Extent(location: ChunkTable.Location(entry: entry, offset: offset), length: length))
            }
            // Offsets shift proportionally in a recompiled binary, but stay in place in an edited file.
            let isRebuilt = changed.reduce(0) { $0 + Int64($1.length) } > size / 2
            let scale = isRebuilt ? min(Double(size) / Double(newSize), Self.scaleMax) : 1
            let low = Int64(Double(first.location.offset) * scale) - Self.shiftMax
            let high = Int64(Double(last.location.offset + Int64(last.length)) * scale) + Self.shiftMax
            var base = PatchBase(layer: layer)
            for chunk in changed where chunk.location.offset < high && chunk.location.offset + Int64(chunk.length) > low
            {
                base.append(chunk)
            }
            if base.bytes > 0 { return base }
        }
        return nil
    }

    /// Splits the readable chunks of a base into pieces.
    func pieces(of base: PatchBase, in store: SnapshotStore) -> KnownPieces {
        var known = KnownPieces()
        guard let manifest = manifests[base.layer] else { return known }
        var reader = ChunkReader(manifest, in: store)
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: FastCDC.chunkBytesMax, alignment: 64)
        defer { buffer.deallocate() }
        for stretch in base.extents {
            guard case .file(let size, let content) = manifest.entries[stretch.location.entry].kind else { continue }
            let range = stretch.location.offset..<stretch.location.offset + Int64(stretch.length)
            var chunks: [PatchBase.Extent] = []
            content.forEachChunk(size: size) { _, offset, length, _ in
                guard range.contains(offset) else { return }
                chunks.append(
                    .init(location: ChunkTable.Location(entry: stretch.location.entry, offset: offset), length: length))
            }
            for chunk in chunks {
                let bytes = UnsafeMutableRawBufferPointer(rebasing: buffer[..<chunk.length])
                do throws(SnapshotError) { try reader.read(into: bytes, from: chunk.location) } catch { continue }
                known.add(UnsafeRawBufferPointer(bytes))
            }
        }
        return known
    }
}
