internal import ClusterModel
internal import OCI
internal import Snapshots
internal import Tasks
internal import Transfer

/// Fetches changed chunks from one holder before the main pull, which fetches any that fail.
struct ChangePull: Sendable {
    enum Method: CaseIterable {
        /// zstd patches against the old versions, from a holder that has those too.
        ///
        /// A new release of a binary shifts addresses throughout the file, so few pieces stay equal although most bytes
        /// do.
        case patches
        /// Only the new pieces of partly changed chunks, from a holder that lacks their old versions.
        ///
        /// The holder lists the pieces of each chunk, and those found in old versions of the file are copied locally.
        case pieces

        /// The size of the smallest chunk that the method applies to.
        var chunkBytesMin: Int { self == .pieces ? ChunkOutline.chunkBytesMin : 1 }
    }

    /// The number of patch requests in flight: the holder compresses one while this node stores the other.
    private static let patchRequestsMax = 2
    /// The number of batches after which the savings of fetching pieces are evaluated.
    private static let trialBatches = 4
    /// The percentage of bytes that must be saved for that transfer to continue.
    private static let savedPercentMin = 25

    let method: Method
    /// Not empty.
    let batches: [ChangedChunks]
    let target: PulledLayer
    let old: DeltaBases
    let part: PartialLayer?
    let store: SnapshotStore
    let observer: PullObserver

    /// Runs on a stream to the holder, and passes the ordinals of stored chunks to `stored`.
    ///
    /// The exchange may end early, for example if the holder is busy and `waitsIfBusy` is false.
    func run(
        on stream: any PeerStream, of holder: UInt64, waitsIfBusy: Bool, _ limits: TransferLimits,
        stored: @escaping @Sendable ([Int]) -> Void
    ) async throws {
        try await withStallGuard(on: stream, limits, failure: .stalled(limits)) { reportProgress in
            var messages = HolderMessageReader(stream, waitsIfBusy: waitsIfBusy, reportProgress)
            func report(_ ordinals: [Int], _ newBytes: Int, _ wireBytes: Int) {
                stored(ordinals)
                let bytes = ordinals.reduce(0) { $0 + target.table.chunks[$1].length }
                observer.received(holder, Int64(newBytes), Int64(wireBytes))
                observer.deduplicated(Int64(max(0, bytes - newBytes)))
            }
            switch method {
            case .patches: try await fetchPatches(on: stream, &messages, report)
            case .pieces: try await fetchPieces(on: stream, &messages, report)
            }
        }
    }

    private typealias Report = (_ stored: [Int], _ newBytes: Int, _ wireBytes: Int) -> Void

    // MARK: Patches

    private func fetchPatches(
        on stream: any PeerStream, _ messages: inout HolderMessageReader, _ report: Report
    ) async throws {
        let coder = ZstdCoder()
        var waiting = Array(batches.indices)[...]
        var requested: [Int] = []
        while true {
            while requested.count < Self.patchRequestsMax, let next = waiting.popFirst() {
                let want = TransferMessage.wantPatch(request: next, batches[next].ranges(part), batches[next].base)
                try await stream.send(want.encoded())
                requested.append(next)
            }
            guard !requested.isEmpty else { return }
            let number = requested.removeFirst()
            let batch = batches[number]
            guard let pack = try await messages.pack(number, bytes: batch.bytes, isPatch: true) else {
                waiting.removeAll { batches[$0].base.layer == batch.base.layer }
                continue
            }
            let ordinals = try await BlockingThread.runPooled { try apply(pack, to: batch, coder) }
            // A patch does not separate new bytes from old ones, so its length is counted as new.
            report(ordinals, pack.encodedBytes, pack.encodedBytes)
        }
    }

    /// Applies a patch.
    ///
    /// A mismatch is not blamed on the holder, because the old files on either side may be damaged.
    private func apply(_ pack: ReceivedPack, to batch: ChangedChunks, _ coder: ZstdCoder) throws -> [Int] {
        guard pack.coding == .zstd else { return try pack.bytes.withUnsafeBytes { try write(batch, $0) } }
        let stored = try coder.decode(pack.bytes, count: batch.bytes, prefixBytes: batch.base.bytes) { prefix in
            store.read(batch.base, into: prefix)
        } use: { bytes in
            try write(batch, bytes)
        }
        return stored ?? []
    }

    private func write(_ batch: ChangedChunks, _ bytes: UnsafeRawBufferPointer) throws -> [Int] {
        var writer = ChunkWriter(of: target)
        var end = 0
        return try batch.ownOrdinals(part).filter { ordinal in
            let start = end
            end += target.table.chunks[ordinal].length
            return try writer.store(ordinal, UnsafeRawBufferPointer(rebasing: bytes[start..<end]))
        }
    }

    // MARK: Pieces

    private func fetchPieces(
        on stream: any PeerStream, _ messages: inout HolderMessageReader, _ report: Report
    ) async throws {
        var (whole, received) = (0, 0)
        try await requestOutline(0, on: stream)
        var outline = try await messages.outline(0)
        for (number, batch) in batches.enumerated() {
            let isWorthwhile = number < Self.trialBatches || (whole - received) * 100 >= whole * Self.savedPercentMin
            let next = number + 1 < batches.count && isWorthwhile ? number + 1 : nil
            // Request the next outline now, so that both sides read in parallel.
            if let next { try await requestOutline(next, on: stream) }
            let merge = try await BlockingThread.runPooled { [outline] in
                let lengths = batch.ownOrdinals(part).map { target.table.chunks[$0].length }
                return try ChunkMerge(outline, chunkLengths: lengths, known: old.pieces(of: batch.base, in: store))
            }
            if merge.wantedBytes > 0 {
                let want = TransferMessage.wantPieces(request: number, batch.ranges(part), pieces: merge.wanted)
                try await stream.send(want.encoded())
            }
            if let next { outline = try await messages.outline(next) }
            let new = merge.wantedBytes > 0 ? try await messages.pack(number, bytes: merge.wantedBytes) : nil
            let ordinals = try await BlockingThread.runPooled { try write(batch, merge, new) }
            report(ordinals, merge.wantedBytes, new?.encodedBytes ?? 0)
            whole += batch.bytes
            received += merge.wantedBytes
            // Stop if a chunk does not match its digest; the main pull determines which side is corrupt.
            guard next != nil, ordinals.count == batch.ordinals.count else { return }
        }
    }

    private func requestOutline(_ number: Int, on stream: any PeerStream) async throws {
        try await stream.send(TransferMessage.getOutline(request: number, batches[number].ranges(part)).encoded())
    }

    private func write(_ batch: ChangedChunks, _ merge: ChunkMerge, _ new: ReceivedPack?) throws -> [Int] {
        let chunks = merge.chunks(with: ReceivedPack.concatenated(try new?.plainParts() ?? []))
        var writer = ChunkWriter(of: target)
        return try zip(batch.ownOrdinals(part), chunks).compactMap { ordinal, chunk in
            try chunk.withUnsafeBytes { try writer.store(ordinal, $0) } ? ordinal : nil
        }
    }
}

extension SnapshotStore {
    /// Fills `buffer` with the unverified bytes of a base; returns false if its layer is missing or lacks them.
    func read(_ base: PatchBase, into buffer: UnsafeMutableRawBufferPointer) -> Bool {
        guard (try? pin([base.layer])) != nil else { return false }
        defer { unpin([base.layer]) }
        guard let manifest = try? manifest(of: base.layer), base.fits(manifest) else { return false }
        do throws(SnapshotError) {
            var reader = ChunkReader(manifest, in: self)
            var start = 0
            for stretch in base.extents {
                let destination = UnsafeMutableRawBufferPointer(rebasing: buffer[start..<start + stretch.length])
                try reader.read(into: destination, from: stretch.location)
                start += stretch.length
            }
        } catch { return false }
        return true
    }
}
