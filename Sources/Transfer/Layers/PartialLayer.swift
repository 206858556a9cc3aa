package import OCI

/// A subset of a layer's entries, which forms a layer with its own manifest and ID.
///
/// Its chunks are a subset of the whole layer's. The puller requests them by the whole layer's ordinals, so the holder
/// needs no knowledge of partial layers. Received data is verified against the partial manifest, and is never mistaken
/// for the whole layer.
package struct PartialLayer: Sendable {
    package let whole: Digest
    package let manifest: LayerManifest
    /// The size of the whole layer's content that the partial layer omits.
    package let leftOutBytes: Int64
    /// The whole layer's chunks.
    package let wholeTable: ChunkTable
    /// The whole layer's ordinal for each chunk of the partial layer.
    private let wholeOrdinals: [Int]
    private let ownOrdinals: [Int: Int]

    /// Selects the entries of a footprint, which must come from a tree that includes this layer.
    package init(of whole: LayerManifest, _ footprint: TreeFootprint) throws(ManifestError) {
        try self.init(of: whole, entries: whole.entries.filter(footprint.includes))
    }

    /// Selects regular files by path and content, together with their parent directories.
    package init(of whole: LayerManifest, files isSelected: ([UInt8], ChunkedContent) -> Bool) throws(ManifestError) {
        let entries = whole.entriesWithParents { entry in
            if case .file(_, let content) = entry.kind { isSelected(entry.path, content) } else { false }
        }
        try self.init(of: whole, entries: entries)
    }

    private init(of whole: LayerManifest, entries: [LayerEntry]) throws(ManifestError) {
        self.whole = whole.id
        manifest = try LayerManifest(entries: entries)
        leftOutBytes = whole.contentBytes - manifest.contentBytes
        wholeTable = ChunkTable(whole)
        var known: [ChunkTable.Key: Int] = [:]
        for (ordinal, chunk) in wholeTable.chunks.enumerated() { known[chunk.key] = ordinal }
        let own = ChunkTable(manifest)
        wholeOrdinals = own.chunks.compactMap { known[$0.key] }
        precondition(
            wholeOrdinals.count == own.chunks.count,
            "a part of layer \(whole.id) has \(own.chunks.count) chunks, of which the layer has \(wholeOrdinals.count)")
        ownOrdinals = Dictionary(wholeOrdinals.enumerated().map { ($1, $0) }) { first, _ in first }
    }

    /// Converts ordinals of the partial layer to those of the whole layer, in ascending order.
    package func ordinalsOfWhole(_ ordinals: [Int]) -> [Int] { ordinals.map { wholeOrdinals[$0] }.sorted() }

    /// Converts requested ordinals of the whole layer to those of the partial layer, keeping their order.
    package func ownRanges(_ ranges: [Range<Int>]) -> [Range<Int>] {
        var own: [Range<Int>] = []
        for ordinal in ranges.joined() {
            if let next = ownOrdinals[ordinal] { own.append(ordinal: next) }
        }
        return own
    }
}

extension LayerManifest {
    /// The entries that `isSelected` selects, and the directories above them, in order.
    package func entriesWithParents(where isSelected: (LayerEntry) -> Bool) -> [LayerEntry] {
        var parents: Set<[UInt8]> = []
        var selected: [LayerEntry] = []
        for entry in entries.reversed() where isSelected(entry) || parents.contains(entry.path) {
            parents.insert(LayerEntry.parent(of: entry.path))
            selected.append(entry)
        }
        return selected.reversed()
    }
}
