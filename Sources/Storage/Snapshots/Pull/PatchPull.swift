internal import ClusterModel
internal import OCI
internal import Tasks
internal import Transfer

/// Fetches changed chunks as zstd patches against their old versions, from a holder that has those too.
///
/// A new release of a binary shifts addresses throughout the file, so few pieces stay equal although most bytes do.
struct PatchPull: ChangePull {
    /// The number of requests in flight: the holder compresses one while this node stores the other.
    private static let requestsMax = 2

    private let target: PulledLayer
    private let part: PartialLayer?
    private let batches: [ChangedChunks]
    private let coder = ZstdCoder()

    /// Returns nil if the gain would be too small.
    init?(_ missing: [Int], of target: PulledLayer, _ old: DeltaBases, part: PartialLayer?) {
        self.target = target
        self.part = part
        batches = ChangedChunks.batches(missing, of: target, old)
        guard !batches.isEmpty else { return nil }
    }

    func run(
        on stream: any PeerStream, of holder: UInt64, waitsIfBusy: Bool, in store: SnapshotStore,
        _ limits: TransferLimits,
        _ observer: PullObserver, stored: @escaping @Sendable ([Int]) -> Void
    ) async throws {
        try await withStallGuard(on: stream, limits, failure: .stalled(limits)) { reportProgress in
            var messages = HolderMessageReader(stream, waitsIfBusy: waitsIfBusy)
            var waiting = Array(batches.indices)[...]
            var requested: [Int] = []
            while true {
                while requested.count < Self.requestsMax, let next = waiting.popFirst() {
                    let want = TransferMessage.wantPatch(request: next, batches[next].ranges(part), batches[next].base)
                    try await stream.send(want.encoded())
                    requested.append(next)
                }
                guard !requested.isEmpty else { return }
                let number = requested.removeFirst()
                let batch = batches[number]
                guard let pack = try await pack(number, &messages, reportProgress) else {
                    waiting.removeAll { batches[$0].base.layer == batch.base.layer }
                    continue
                }
                let ordinals = try await BlockingThread.runPooled { try self.store(batch, pack, in: store) }
                stored(ordinals)
                let bytes = ordinals.reduce(0) { $0 + target.table.chunks[$1].length }
                // A patch does not separate new bytes from old ones, so its length is counted as new.
                observer.received(holder, Int64(pack.encodedBytes), Int64(pack.encodedBytes))
                observer.deduplicated(Int64(max(0, bytes - pack.encodedBytes)))
            }
        }
    }

    /// Receives a patch; returns nil if the holder cannot read the base.
    private func pack(
        _ number: Int, _ messages: inout HolderMessageReader, _ reportProgress: ProgressReport
    ) async throws -> ReceivedPack? {
        var assembler = PackAssembler()
        while let (message, bytes) = try await messages.next({ reportProgress(.waiting) }) {
            if message == .noBase(request: number) {
                reportProgress(.answer)
                return nil
            }
            let pack = try assembler.receive(message) { $0 == number ? batches[number].bytes : nil }
            reportProgress(pack == nil ? .part(bytes: bytes) : .answer)
            if let pack { return pack }
        }
        throw TransferError.endedEarly
    }

    /// Applies a patch.
    ///
    /// A mismatch is not blamed on the holder, because the old files on either side may be damaged.
    private func store(_ batch: ChangedChunks, _ pack: ReceivedPack, in store: SnapshotStore) throws -> [Int] {
        guard pack.coding == .zstd else { return try pack.bytes.withUnsafeBytes { try self.store(batch, $0) } }
        let stored = try coder.decode(pack.bytes, count: batch.bytes, prefixBytes: batch.base.bytes) { prefix in
            store.read(batch.base, into: prefix)
        } use: { bytes in
            try self.store(batch, bytes)
        }
        return stored ?? []
    }

    private func store(_ batch: ChangedChunks, _ bytes: UnsafeRawBufferPointer) throws -> [Int] {
        var chunks = try PulledLayer.WholeChunks(of: target)
        var stored: [Int] = []
        var start = 0
        for ordinal in batch.ownOrdinals(part) {
            let end = start + target.table.chunks[ordinal].length
            if try chunks.store(ordinal, UnsafeRawBufferPointer(rebasing: bytes[start..<end])) {
                stored.append(ordinal)
            }
            start = end
        }
        return stored
    }
}

extension SnapshotStore {
    /// Fills `buffer` with the unverified bytes of a base; returns false if its layer is missing or lacks them.
    func read(_ base: PatchBase, into buffer: UnsafeMutableRawBufferPointer) -> Bool {
        guard (try? pin([base.layer])) != nil else { return false }
        defer { unpin([base.layer]) }
        guard let manifest = try? manifest(of: base.layer), base.fits(manifest) else { return false }
        do throws(SnapshotError) {
            var reader = try ChunkReader(manifest, at: contentPath(of: base.layer))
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
