internal import ClusterModel
internal import OCI
internal import Transfer

/// Missing chunks that are asked for in one request, with the old chunks that they may have been before.
struct ChangedChunks: Sendable {
    /// With fewer bytes of chunks in all the questions take longer than they save.
    private static let bytesMin = 256 << 10

    /// Ordinals of the layer that is being pulled, rising.
    private(set) var ordinals: [Int] = []
    /// The old chunks, all of one layer.
    private(set) var base: PatchBase
    /// Of the missing chunks.
    private(set) var bytes = 0

    /// Groups those of the `missing` chunks that have `lengthMin` bytes and an old version; empty if that gains too little.
    static func batches(
        _ missing: [Int], of target: PulledLayer, _ old: DeltaBases, lengthMin: Int = 1
    ) -> [ChangedChunks] {
        guard !old.layers.isEmpty else { return [] }
        var batches: [ChangedChunks] = []
        let table = target.table
        var start = 0
        while start < missing.count {
            // The chunks of one file, as many as a batch takes.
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
            // A file of which so much has changed is another file.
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

    /// The holder's ordinals of the chunks; `part` is set when only a part of its layer is pulled.
    func ranges(_ part: PartialLayer?) -> [Range<Int>] {
        var ranges: [Range<Int>] = []
        for ordinal in part?.ordinalsOfWhole(ordinals) ?? ordinals {
            if let last = ranges.last, last.upperBound == ordinal {
                ranges[ranges.count - 1] = last.lowerBound..<ordinal + 1
            } else {
                ranges.append(ordinal..<ordinal + 1)
            }
        }
        return ranges
    }

    /// The chunks in the order in which the holder has them.
    func ownOrdinals(_ part: PartialLayer?) -> [Int] {
        guard let part else { return ordinals }
        return Array(part.ownRanges(ranges(part)).joined())
    }
}

/// A way to fetch changed chunks from one holder, before the rest is pulled; a chunk that comes out wrong is left to the pull.
protocol ChangePull: Sendable {
    /// Asks on a stream of the holder, and tells `stored` the ordinals that are stored.
    ///
    /// The exchange may break off, as it does without `waits` where the holder serves others first.
    func run(
        on stream: any PeerStream, of holder: UInt64, waitsIfBusy: Bool, in store: SnapshotStore, _ limits: TransferLimits,
        _ observer: PullObserver, stored: @escaping @Sendable ([Int]) -> Void
    ) async throws
}
