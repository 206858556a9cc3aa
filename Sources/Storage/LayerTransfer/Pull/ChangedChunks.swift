internal import OCI
internal import Snapshots
internal import Transfer

/// A batch of missing chunks for one request, with the old chunks that are their likely earlier versions.
struct ChangedChunks: Sendable {
    /// Below this total size, the extra requests take longer than they save.
    private static let bytesMin = 256 << 10

    /// The chunk ordinals in the layer being pulled, in ascending order.
    private(set) var ordinals: [Int] = []
    /// The old chunks, all from one layer.
    private(set) var base: PatchBase
    /// The total size of the missing chunks.
    private(set) var bytes = 0

    /// Batches the `missing` chunks that have at least `lengthMin` bytes and an old version; empty if the gain is too
    /// small.
    static func batches(
        _ missing: [Int], of target: PulledLayer, _ old: DeltaBases, lengthMin: Int
    ) -> [ChangedChunks] {
        guard !old.layers.isEmpty else { return [] }
        var batches: [ChangedChunks] = []
        let table = target.table
        var start = 0
        while start < missing.count {
            // Take as many chunks of one file as fit in a batch.
            let entry = table.chunks[missing[start]].location.entry
            var end = start
            var bytes = 0
            while end < missing.count, table.chunks[missing[end]].location.entry == entry,
                bytes + table.chunks[missing[end]].length <= TransferMessage.packBytesMax
            {
                bytes += table.chunks[missing[end]].length
                end += 1
            }
            let ordinals = missing[start..<end].filter { table.chunks[$0].length >= lengthMin }
            start = end
            let chunks = ordinals.map { table.chunks[$0] }
            // With a larger base, too much has changed for a delta to help.
            guard let base = old.base(of: chunks, in: target.manifest.entries[entry]), base.bytes <= PatchBase.bytesMax
            else { continue }
            let file = ChangedChunks(ordinals: ordinals, base: base, bytes: chunks.reduce(0) { $0 + $1.length })
            if let open = batches.lastIndex(where: { $0.base.layer == base.layer }), batches[open].takes(file) {
                batches[open].append(file)
            } else {
                batches.append(file)
            }
        }
        return batches.reduce(0) { $0 + $1.bytes } >= bytesMin ? batches : []
    }

    private func takes(_ other: ChangedChunks) -> Bool {
        bytes + other.bytes <= TransferMessage.packBytesMax && base.bytes + other.base.bytes <= PatchBase.bytesMax
            && ordinals.count + other.ordinals.count <= PatchBase.extentsMax
            && base.extents.count + other.base.extents.count <= PatchBase.extentsMax
    }

    private mutating func append(_ other: ChangedChunks) {
        ordinals += other.ordinals
        for stretch in other.base.extents { base.append(stretch) }
        bytes += other.bytes
    }

    /// Returns the chunks' ordinals at the holder; `part` is set for a partial pull.
    func ranges(_ part: PartialLayer?) -> [Range<Int>] {
        var ranges: [Range<Int>] = []
        for ordinal in part?.ordinalsOfWhole(ordinals) ?? ordinals { ranges.append(ordinal: ordinal) }
        return ranges
    }

    /// Returns the local ordinals in the holder's order.
    func ownOrdinals(_ part: PartialLayer?) -> [Int] {
        guard let part else { return ordinals }
        return Array(part.ownRanges(ranges(part)).joined())
    }
}
