internal import ClusterModel
package import OCI
package import Snapshots
internal import Synchronization
package import Tasks
package import Transfer

/// Pulls layers, partial layers and manifests from their holders into this node's store.
package final class LayerPuller: Sendable {
    /// The maximum number of holders per pull; three already saturate a link.
    package static let holdersMax = 4
    /// The size of the manifest cache in entries; only partial pulls and streamed chains use it.
    private static let cachedEntriesMax = 100_000

    private let store: SnapshotStore
    /// The timeouts for holders.
    private let limits: TransferLimits
    /// Recently fetched manifests of layers that are not on this node.
    private let manifestCache = Mutex(ManifestCache(entriesMax: cachedEntriesMax))

    /// Creates a puller.
    ///
    /// Pullers of one store never pull the same layer at once; each has its own manifest cache.
    package init(into store: SnapshotStore, limits: TransferLimits = TransferLimits()) {
        self.store = store
        self.limits = limits
    }

    // MARK: Layers and manifests

    /// Pulls and verifies a layer atomically; a large layer becomes durable shortly afterwards.
    ///
    /// Chunks that exist in any local layer are not fetched, and an interrupted pull is resumed, even after a restart.
    /// Concurrent pulls of one layer, or of mostly the same files, wait for the first.
    ///
    /// - Throws: `PullFailure` if the holders do not send all of it; `SnapshotError` for disk errors;
    ///   `CancellationError`.
    package func pull(
        _ id: Digest, from holders: [LayerHolder], observer: PullObserver = PullObserver(),
        chargedTo account: (any DiskAccount)?
    ) async throws {
        try await pullOnce(id) { try await pull(id, nil, from: holders, account, observer) }
        manifestCache.withLock { $0.remove(id) }
    }

    /// Pulls part of a layer from holders of the whole layer, and stores it as a separate layer.
    ///
    /// Otherwise it behaves like the pull of a whole layer.
    package func pull(
        _ part: PartialLayer, from holders: [LayerHolder], observer: PullObserver = PullObserver(),
        chargedTo account: (any DiskAccount)?
    ) async throws {
        try await pullOnce(part.manifest.id) { try await pull(part.whole, part, from: holders, account, observer) }
    }

    /// Verifies and stores chunks by their ordinals, from any thread; returns false if one is corrupt.
    package typealias ChunkSink = @Sendable ([(ordinal: Int, bytes: ArraySlice<UInt8>)]) throws -> Bool

    /// Stores a layer whose chunks come from another source than peers; otherwise it behaves like a pull.
    ///
    /// `download` gets the ordinals of the chunks that no local layer has, and must pass each of them to the sink.
    package func pull(
        _ manifest: LayerManifest, observer: PullObserver = PullObserver(), chargedTo account: (any DiskAccount)?,
        download: (_ missing: [Digest: Int], _ sink: @escaping ChunkSink) async throws -> Void
    ) async throws {
        try await pullOnce(manifest.id) {
            let (target, missing) = try await BlockingThread.runPooled { [self] in
                let target = try PulledLayer(manifest, in: store, chargedTo: account)
                try target.mark()
                return (target, try reuseLocalChunks(target, observer).missing)
            }
            let rest = Mutex(Set(missing))
            try await download(Dictionary(missing.map { (target.table.chunks[$0].digest, $0) }) { $1 }) { chunks in
                guard chunks.allSatisfy({ target.table.chunks[$0.ordinal].length == $0.bytes.count }),
                    try target.store(chunks.map { $0.ordinal..<$0.ordinal + 1 }, chunks.map(\.bytes)) == nil
                else { return false }
                rest.withLock { $0.subtract(chunks.map(\.ordinal)) }
                return true
            }
            guard rest.withLock(\.isEmpty) else { throw PullFailure(holdersTried: 1, reason: "chunks are missing") }
            try await BlockingThread.runPooled { try target.seal() }
        }
    }

    /// Returns a layer's manifest from the cache or from its holders, without storing the layer.
    ///
    /// - Throws: `PullFailure` if no holder sends it; `CancellationError`.
    package func manifest(
        of id: Digest, from holders: [LayerHolder], observer: PullObserver = PullObserver()
    ) async throws -> LayerManifest {
        if let known = manifestCache.withLock({ $0[id] }) { return known }
        var candidates = holders.filter(\.isKnown) + holders.filter { !$0.isKnown }
        let answer = try await getManifest(of: id, from: &candidates, holdersTried: holders.count, observer)
        answer.stream.reset()
        let similar = manifestCache.withLock { $0.versions(of: answer.manifest).first }
        let manifest = similar.map(answer.manifest.sharingMemory) ?? answer.manifest
        manifestCache.withLock { _ = $0.insert(manifest) }
        return manifest
    }

    /// Calls `pull`, unless the layer exists or another pull delivers it.
    private func pullOnce(_ id: Digest, _ pull: () async throws -> Void) async throws {
        if store.contains(id) { return }
        try await store.partialPulls.withLock(id) { if !store.contains(id) { try await pull() } }
    }

    // MARK: One pull

    /// Pulls layer `id`, or part of it, and moves it into the store.
    private func pull(
        _ id: Digest, _ part: PartialLayer?, from holders: [LayerHolder], _ account: (any DiskAccount)?,
        _ observer: PullObserver
    ) async throws {
        var candidates = holders.filter(\.isKnown) + holders.filter { !$0.isKnown }
        var first: (holder: LayerHolder, stream: any PeerStream)?
        let manifest: LayerManifest
        if let part {
            manifest = part.manifest
        } else if let known = store.partialPulls.manifest(of: id) ?? manifestCache.withLock({ $0[id] }) {
            manifest = known
        } else {
            let answer = try await getManifest(of: id, from: &candidates, holdersTried: holders.count, observer)
            manifest = answer.manifest
            first = (answer.holder, answer.stream)
        }
        defer { first?.stream.reset() }
        func closeIdleStream() {
            guard let idle = first.take() else { return }
            idle.stream.reset()
            candidates.insert(idle.holder, at: 0)
        }
        while let other = store.partialPulls.begin(manifest) {
            closeIdleStream()
            try await store.partialPulls.withLock(other) {}
        }
        defer { store.partialPulls.end(manifest.id) }
        let answered = ContinuousClock.now
        let target = try await BlockingThread.runPooled { [store] in
            try PulledLayer(manifest, in: store, chargedTo: account)
        }
        async let marked: Void = BlockingThread.runPooled { try target.mark() }
        var (missing, old) = try await BlockingThread.runPooled { [self] in
            try reuseLocalChunks(target, observer)
        }
        // The holder's idle timeout for this stream may be about to expire.
        if ContinuousClock.now - answered > limits.servingIdleTimeout / 2 { closeIdleStream() }
        for method in ChangePull.Method.allCases {
            let batches = ChangedChunks.batches(missing, of: target, old, lengthMin: method.chunkBytesMin)
            guard !batches.isEmpty else { continue }
            let changes = ChangePull(
                method: method, batches: batches, target: target, old: old, part: part, store: store, observer: observer
            )
            let stored = try await fetch(changes, &first, &candidates)
            missing.removeAll { stored.contains($0) }
        }
        if !missing.isEmpty {
            let table = part?.wholeTable ?? target.table
            let wanted = part?.ordinalsOfWhole(missing) ?? missing
            let plan = PullPlan(
                missing: wanted, holders: min(candidates.count + 1, Self.holdersMax), limits: limits
            ) { table.chunks[$0].length }
            try await PullRun(plan, target, observer, part: part).run(first: first, others: candidates)
        }
        first.take()?.stream.reset()
        try await marked
        try await BlockingThread.runPooled { try target.seal() }
    }

    /// Fetches deltas of changed chunks from the first holder; returns the ordinals that were stored.
    ///
    /// If the holder fails, the pull continues with whole chunks.
    private func fetch(
        _ changes: ChangePull, _ first: inout (holder: LayerHolder, stream: any PeerStream)?,
        _ candidates: inout [LayerHolder]
    ) async throws -> Set<Int> {
        // If a base layer was removed meanwhile, its chunks are transferred in full.
        let layers = changes.old.layers.filter { (try? store.pin([$0])) != nil }
        defer { store.unpin(layers) }
        if first == nil, let holder = candidates.first, let stream = try? await holder.open() {
            first = (candidates.removeFirst(), stream)
        }
        guard let current = first else { return [] }
        let stored = Mutex<Set<Int>>([])
        // Whole chunks from an available holder are faster than waiting for a busy one.
        let waitsIfBusy = !candidates.contains(where: \.isKnown)
        do {
            try await changes.run(on: current.stream, of: current.holder.id, waitsIfBusy: waitsIfBusy, limits) {
                ordinals in
                stored.withLock { $0.formUnion(ordinals) }
            }
        } catch let error as SnapshotError {
            throw error
        } catch {
            try Task.checkCancellation()
            current.stream.reset()
            first = nil
            if let error = error as? TransferError, error.isProtocolViolation {
                changes.observer.sentCorruptData(current.holder.id)
                candidates.append(current.holder)
            } else {
                candidates.insert(current.holder, at: 0)
            }
        }
        return stored.withLock { $0 }
    }

    /// Reuses local chunks; returns the ordinals that are still missing, and their delta bases.
    private func reuseLocalChunks(
        _ target: PulledLayer, _ observer: PullObserver
    ) throws -> (missing: [Int], old: DeltaBases) {
        let isResumed = try target.resume()
        var isPresent = isResumed.indices.map { isResumed[$0] || !target.needs($0) }
        func bytes(_ flags: [Bool]) -> Int64 {
            zip(flags, target.table.chunks).reduce(0) { $0 + ($1.0 ? Int64($1.1.length) : 0) }
        }
        let (resumed, stored) = (bytes(isResumed), bytes(isPresent) - bytes(isResumed))
        if resumed > 0 { observer.resumed(resumed) }
        // The chunks of stored files show which layers are earlier versions.
        let isIncomplete = isPresent.contains(false)
        let local = try LocalChunks(target.table, isSelected: isResumed.map { isIncomplete && !$0 }, in: store)
        let layers = Array(Set(local.sources.map(\.layer))).filter { (try? store.pin([$0])) != nil }
        defer { store.unpin(layers) }
        let copied = try local.copy(to: target, in: store)
        for ordinal in copied.ordinals { isPresent[ordinal] = true }
        if stored + copied.bytes > 0 { observer.deduplicated(stored + copied.bytes) }
        return (isPresent.indices.filter { !isPresent[$0] }, DeltaBases(local, of: target, in: store))
    }

    /// Requests the manifest from each holder in turn, removing those tried from `candidates`.
    ///
    /// It waits for a busy holder only if no other known holder is left.
    private func getManifest(
        of id: Digest, from candidates: inout [LayerHolder], holdersTried: Int, _ observer: PullObserver
    ) async throws -> (manifest: LayerManifest, holder: LayerHolder, stream: any PeerStream) {
        var reason = "no known holder"
        var busy: Set<UInt64> = []
        while !candidates.isEmpty {
            try Task.checkCancellation()
            let holder = candidates.removeFirst()
            let waitsIfBusy = busy.contains(holder.id) || !candidates.contains(where: \.isKnown)
            var opened: (any PeerStream)?
            do {
                let stream = try await holder.open()
                opened = stream
                return (try await getManifest(of: id, on: stream, waitsIfBusy: waitsIfBusy), holder, stream)
            } catch TransferError.busy {
                opened?.reset()
                busy.insert(holder.id)
                let place = candidates.firstIndex { !$0.isKnown } ?? candidates.endIndex
                candidates.insert(holder, at: place)
            } catch {
                opened?.reset()
                try Task.checkCancellation()
                if let error = error as? TransferError, error.isProtocolViolation {
                    observer.sentCorruptData(holder.id)
                }
                reason = "\(error)"
                observer.failed(holder.id, reason)
            }
        }
        throw PullFailure(holdersTried: holdersTried, reason: reason)
    }

    private func getManifest(
        of id: Digest, on stream: any PeerStream, waitsIfBusy: Bool
    ) async throws -> LayerManifest {
        let limits = limits
        return try await withStallGuard(on: stream, limits, failure: .stalled(limits)) { reportProgress in
            try await stream.send(TransferMessage.getManifest.encoded())
            var messages = HolderMessageReader(stream, waitsIfBusy: waitsIfBusy, reportProgress)
            var pull = ManifestPull(id)
            var assembler = PackAssembler()
            while let (message, bytes) = try await messages.next() {
                if case .manifest(let total) = message {
                    try pull.begin(total: total)
                    reportProgress(.answer)
                    continue
                }
                guard let pack = try assembler.receive(message, expected: { pull.expected($0) }) else {
                    reportProgress(.part(bytes: bytes))
                    continue
                }
                reportProgress(.answer)
                if let manifest = try pull.receive(ReceivedPack.concatenated(pack.plainParts())) { return manifest }
            }
            throw TransferError.endedEarly
        }
    }
}

extension ReceivedPack {
    /// Returns the pack's decompressed bytes, and verifies their length.
    package func plainParts() throws(TransferError) -> [ArraySlice<UInt8>] {
        switch coding {
        case .plain: return parts
        case .zstd:
            guard let plain = ZstdCoder.decompress(bytes, count: plainBytes) else {
                throw .malformedMessage("a pack that does not decompress to \(plainBytes) bytes")
            }
            return [plain[...]]
        }
    }
}
