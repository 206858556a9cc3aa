internal import ClusterModel
internal import OCI
internal import Tasks
internal import Transfer

/// Fetches only the new pieces of partly changed chunks, from a holder that lacks their old versions.
///
/// The holder lists the pieces of each chunk, and those found in old versions of the file are copied locally.
struct DeltaPull: ChangePull {
    /// The number of batches after which the savings are evaluated.
    private static let trialBatches = 4
    /// The percentage of bytes that must be saved for the transfer to continue.
    private static let savedPercentMin = 25

    private let target: PulledLayer
    private let old: DeltaBases
    private let part: PartialLayer?
    private let batches: [ChangedChunks]

    /// Returns nil if the gain would be too small.
    init?(_ missing: [Int], of target: PulledLayer, _ old: DeltaBases, part: PartialLayer?) {
        self.target = target
        self.old = old
        self.part = part
        batches = ChangedChunks.batches(missing, of: target, old, lengthMin: ChunkOutline.chunkBytesMin)
        guard !batches.isEmpty else { return nil }
    }

    func run(
        on stream: any PeerStream, of holder: UInt64, waitsIfBusy: Bool, in store: SnapshotStore,
        _ limits: TransferLimits,
        _ observer: PullObserver, stored: @escaping @Sendable ([Int]) -> Void
    ) async throws {
        try await withStallGuard(on: stream, limits, failure: .stalled(limits)) { reportProgress in
            var messages = HolderMessageReader(stream, waitsIfBusy: waitsIfBusy)
            var (whole, received) = (0, 0)
            try await requestOutline(0, on: stream)
            var outline = try await self.outline(0, &messages, reportProgress)
            for number in batches.indices {
                let next = number + 1 < batches.count && Self.isWorthwhile(number, whole, received) ? number + 1 : nil
                // Request the next outline now, so that both sides read in parallel.
                if let next { try await requestOutline(next, on: stream) }
                let pieces = outline
                let merge = try await BlockingThread.runPooled { try self.merge(batches[number], pieces, in: store) }
                if merge.wantedBytes > 0 {
                    let want = TransferMessage.wantPieces(
                        request: number, batches[number].ranges(part), pieces: merge.wanted)
                    try await stream.send(want.encoded())
                }
                if let next { outline = try await self.outline(next, &messages, reportProgress) }
                let new = merge.wantedBytes > 0 ? try await self.pack(number, merge, &messages, reportProgress) : nil
                let ordinals = try await BlockingThread.runPooled { try self.store(batches[number], merge, new) }
                stored(ordinals)
                let bytes = ordinals.reduce(0) { $0 + target.table.chunks[$1].length }
                observer.received(holder, Int64(merge.wantedBytes), Int64(new?.encodedBytes ?? 0))
                observer.deduplicated(Int64(max(0, bytes - merge.wantedBytes)))
                (whole, received) = (whole + batches[number].bytes, received + merge.wantedBytes)
                // Stop if a chunk does not match its digest; the main pull determines which side is corrupt.
                guard next != nil, ordinals.count == batches[number].ordinals.count else { return }
            }
        }
    }

    private static func isWorthwhile(_ number: Int, _ whole: Int, _ received: Int) -> Bool {
        number < trialBatches || (whole - received) * 100 >= whole * savedPercentMin
    }

    private func requestOutline(_ number: Int, on stream: any PeerStream) async throws {
        try await stream.send(TransferMessage.getOutline(request: number, batches[number].ranges(part)).encoded())
    }

    private func outline(
        _ number: Int, _ messages: inout HolderMessageReader, _ reportProgress: ProgressReport
    ) async throws -> [ChunkOutline.Piece] {
        guard let (message, _) = try await messages.next({ reportProgress(.waiting) }) else {
            throw TransferError.endedEarly
        }
        switch message {
        case .outline(number, let pieces):
            reportProgress(.answer)
            return pieces
        case .failure(let why): throw TransferError.refused(why)
        default: throw TransferError.unexpectedMessage("a message that is not outline \(number)")
        }
    }

    private func pack(
        _ number: Int, _ merge: ChunkMerge, _ messages: inout HolderMessageReader, _ reportProgress: ProgressReport
    ) async throws -> ReceivedPack {
        var assembler = PackAssembler()
        while let (message, bytes) = try await messages.next({ reportProgress(.waiting) }) {
            let pack = try assembler.receive(message) { $0 == number ? merge.wantedBytes : nil }
            reportProgress(pack == nil ? .part(bytes: bytes) : .answer)
            if let pack { return pack }
        }
        throw TransferError.endedEarly
    }

    private func merge(
        _ batch: ChangedChunks, _ pieces: [ChunkOutline.Piece], in store: SnapshotStore
    ) throws(TransferError) -> ChunkMerge {
        let lengths = batch.ownOrdinals(part).map { target.table.chunks[$0].length }
        return try ChunkMerge(pieces, chunkLengths: lengths, known: old.pieces(of: batch.base, in: store))
    }

    private func store(_ batch: ChangedChunks, _ merge: ChunkMerge, _ new: ReceivedPack?) throws -> [Int] {
        let bytes = ReceivedPack.concatenated(try new?.plainParts() ?? [])
        var chunks = try PulledLayer.WholeChunks(of: target)
        var stored: [Int] = []
        for (ordinal, chunk) in zip(batch.ownOrdinals(part), merge.chunks(with: bytes)) {
            let isValid = try chunk.withUnsafeBytes { bytes in
                Result { () throws(SnapshotError) in try chunks.store(ordinal, bytes) }
            }.get()
            if isValid { stored.append(ordinal) }
        }
        return stored
    }
}
