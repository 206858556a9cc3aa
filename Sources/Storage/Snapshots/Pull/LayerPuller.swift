internal import ClusterModel
internal import Files
internal import Glibc
package import OCI
internal import Synchronization
internal import Tasks
package import Transfer

/// Fetches layers, parts of layers and manifests from the nodes that hold them, into the store of this node.
package final class LayerPuller: Sendable {
    /// Holders that work for one pull at once: more add nothing on a link that three fill.
    package static let holdersMax = 4
    /// Entries of manifests that holders told of: few, as only those who read parts of layers ask.
    private static let cachedEntriesMax = 100_000

    private let store: SnapshotStore
    /// How long a holder is waited for.
    private let limits: TransferLimits
    /// Manifests of layers that are not here, as far as holders have told of them lately.
    private let manifestCache = Mutex(LayerManifestCache(entriesMax: cachedEntriesMax))

    /// Several pullers of one store take turns; each remembers for itself what holders told it.
    package init(into store: SnapshotStore, limits: TransferLimits = TransferLimits()) {
        self.store = store
        self.limits = limits
    }

    // MARK: What can be had

    /// Fetches a layer from its holders, whole and verified or not at all; a large one is durable a little later.
    ///
    /// Chunks that this node has, in whatever layer, are not fetched; what an earlier pull had brought is kept, also over
    /// a restart. Of several pulls of one layer at once, one works and the others wait for it.
    /// - Throws: `PullFailure` when the holders do not give all of it, `SnapshotError` when the disk refuses,
    ///   `CancellationError`.
    package func pull(
        _ id: Digest, from holders: [LayerHolder], observer: PullObserver = PullObserver()
    ) async throws {
        try await pullOnce(id) { directory in try await pull(id, nil, from: holders, in: directory, observer) }
        manifestCache.withLock { $0.remove(id) }
    }

    /// Fetches a part of a layer from holders of the whole, as a layer of its own; the whole is not here afterwards.
    ///
    /// In all else as for a whole layer.
    package func pull(
        _ part: PartialLayer, from holders: [LayerHolder], observer: PullObserver = PullObserver()
    ) async throws {
        try await pullOnce(part.manifest.id) { directory in
            try await pull(part.whole, part, from: holders, in: directory, observer)
        }
    }

    /// What a layer holds, asked of its holders unless they have been asked lately: nothing of it is stored.
    ///
    /// - Throws: `PullFailure` when none gives it, `CancellationError`.
    package func manifest(
        of id: Digest, from holders: [LayerHolder], observer: PullObserver = PullObserver()
    ) async throws -> LayerManifest {
        if let known = manifestCache.withLock({ $0[id] }) { return known }
        var candidates = holders.filter(\.isKnown) + holders.filter { !$0.isKnown }
        let answer = try await getManifest(of: id, from: &candidates, asked: holders.count, observer)
        answer.stream.reset()
        manifestCache.withLock { $0.insert(answer.manifest) }
        return answer.manifest
    }

    /// Calls `pull` with the directory of layer `id` unless the layer is here, or comes by another pull.
    private func pullOnce(_ id: Digest, _ pull: (_ directory: String) async throws -> Void) async throws {
        while true {
            if store.contains(id) { return }
            guard await store.partialPulls.waitForRunningPull(id) else { break }
            try Task.checkCancellation()
        }
        defer { store.partialPulls.end(id) }
        guard !store.contains(id) else { return }
        let directory = store.partialPulls.path(of: id)
        do {
            try await pull(directory)
        } catch let error as SnapshotError {
            // A full disk is not helped by half a layer.
            FileTree.remove(directory)
            throw error
        }
    }

    // MARK: One pull

    /// Pulls layer `id`, or the part of it, into `directory` and puts it in its place.
    private func pull(
        _ id: Digest, _ part: PartialLayer?, from holders: [LayerHolder], in directory: String,
        _ observer: PullObserver
    ) async throws {
        var candidates = holders.filter(\.isKnown) + holders.filter { !$0.isKnown }
        var first: (holder: LayerHolder, stream: any PeerStream)?
        let manifest: LayerManifest
        if let part {
            manifest = part.manifest
        } else if let known = stagedManifest(id, in: directory) ?? manifestCache.withLock({ $0[id] }) {
            manifest = known
        } else {
            let answer = try await getManifest(
                of: id, from: &candidates, asked: holders.count, observer)
            manifest = answer.manifest
            first = (answer.holder, answer.stream)
        }
        do {
            let answered = ContinuousClock.now
            let target = try await BlockingThread.runPooled { [self] in try stage(manifest, in: directory) }
            async let marked: Void = BlockingThread.runPooled { [store] in try target.mark(store.disk) }
            var (missing, old) = try await BlockingThread.runPooled { [self] in try reuseLocalChunks(target, observer) }
            if let idle = first, ContinuousClock.now - answered > limits.servingIdleTimeout / 2 {
                // The holder may be about to end a stream on which nothing was asked for that long.
                idle.stream.reset()
                candidates.insert(idle.holder, at: 0)
                first = nil
            }
            if let patches = PatchPull(missing, of: target, old, part: part) {
                let stored = try await fetchChanges(patches, old, &first, &candidates, observer)
                missing.removeAll { stored.contains($0) }
            }
            if let delta = DeltaPull(missing, of: target, old, part: part) {
                let stored = try await fetchChanges(delta, old, &first, &candidates, observer)
                missing.removeAll { stored.contains($0) }
            }
            if !missing.isEmpty {
                let table = part?.wholeTable ?? target.table
                let wanted = part?.ordinalsOfWhole(missing) ?? missing
                let plan = PullPlan(
                    missing: wanted, holders: min(candidates.count + 1, Self.holdersMax), limits: limits
                ) { table.chunks[$0].length }
                let run = PullRun(plan, target, observer, part: part)
                try await run.run(first: first, others: candidates)
            }
            first?.stream.reset()
            try await marked
            try await BlockingThread.runPooled { [store] in
                try target.finish()
                try store.seal(target)
                FileTree.remove(directory)
            }
        } catch {
            first?.stream.reset()
            throw error
        }
    }

    /// Fetches what is new of changed chunks from the first holder; returns the ordinals that are stored now.
    ///
    /// When it does not work, also with a holder that knows nothing of patches or outlines, the pull does without.
    private func fetchChanges(
        _ delta: any ChangePull, _ old: DeltaBases, _ first: inout (holder: LayerHolder, stream: any PeerStream)?,
        _ candidates: inout [LayerHolder], _ observer: PullObserver
    ) async throws -> Set<Int> {
        // Those that were removed meanwhile are read in vain, which costs their bytes.
        let layers = old.layers.filter { (try? store.pin([$0])) != nil }
        defer { store.unpin(layers) }
        if first == nil, let holder = candidates.first, let stream = try? await holder.open() {
            first = (candidates.removeFirst(), stream)
        }
        guard let current = first else { return [] }
        let stored = Mutex<Set<Int>>([])
        // Rather whole chunks from a holder that serves now.
        let waitsIfBusy = !candidates.contains(where: \.isKnown)
        do {
            try await delta.run(
                on: current.stream, of: current.holder.id, waitsIfBusy: waitsIfBusy, in: store, limits, observer
            ) { ordinals in
                stored.withLock { $0.formUnion(ordinals) }
            }
        } catch let error as SnapshotError {
            throw error
        } catch {
            try Task.checkCancellation()
            current.stream.reset()
            first = nil
            if let error = error as? TransferError, error.isProtocolViolation {
                observer.sentCorruptData(current.holder.id)
                candidates.append(current.holder)
            } else {
                candidates.insert(current.holder, at: 0)
            }
        }
        return stored.withLock { $0 }
    }

    /// The manifest that an earlier pull got.
    private func stagedManifest(_ id: Digest, in directory: String) -> LayerManifest? {
        guard let bytes = try? LayerDirectory(path: directory + "/layer").encodedManifest(of: id) else { return nil }
        return try? LayerManifest(decoding: bytes)
    }

    private func stage(_ manifest: LayerManifest, in directory: String) throws -> PulledLayer {
        let target = try PulledLayer(manifest, in: directory, checksums: store.checksums)
        try target.layer.write(manifest)
        return target
    }

    /// Finds what is here already; returns the ordinals of what is not, and what they may have been before.
    private func reuseLocalChunks(
        _ target: PulledLayer, _ observer: PullObserver
    ) throws -> (missing: [Int], old: DeltaBases) {
        var isPresent = try target.present()
        let resumed = isPresent.indices.reduce(0) { $0 + (isPresent[$1] ? Int64(target.table.chunks[$1].length) : 0) }
        if resumed > 0 { observer.resumed(resumed) }
        let local = try LocalChunks(target.table, isMissing: isPresent.map { !$0 }, in: store)
        let layers = Array(Set(local.sources.map(\.layer))).filter { (try? store.pin([$0])) != nil }
        defer { store.unpin(layers) }
        let copied = try local.copy(to: target, in: store)
        for ordinal in copied.ordinals { isPresent[ordinal] = true }
        if copied.bytes > 0 { observer.deduplicated(copied.bytes) }
        return (isPresent.indices.filter { !isPresent[$0] }, DeltaBases(local, of: target, in: store))
    }

    /// Asks one holder after the other for the manifest; those that were asked are taken from `candidates`.
    ///
    /// One that serves others first is waited for when no other is left that is known to hold the layer.
    private func getManifest(
        of id: Digest, from candidates: inout [LayerHolder], asked: Int, _ observer: PullObserver
    ) async throws -> (manifest: LayerManifest, holder: LayerHolder, stream: any PeerStream) {
        var reason = "no known holder"
        var busy: Set<UInt64> = []
        while !candidates.isEmpty {
            try Task.checkCancellation()
            let holder = candidates.removeFirst()
            let waitsIfBusy = busy.contains(holder.id) || !candidates.contains(where: \.isKnown)
            do {
                let stream = try await holder.open()
                do {
                    let manifest = try await getManifest(of: id, on: stream, waitsIfBusy: waitsIfBusy)
                    return (manifest, holder, stream)
                } catch {
                    stream.reset()
                    throw error
                }
            } catch TransferError.busy {
                busy.insert(holder.id)
                let place = candidates.firstIndex { !$0.isKnown } ?? candidates.endIndex
                candidates.insert(holder, at: place)
            } catch {
                try Task.checkCancellation()
                if let error = error as? TransferError, error.isProtocolViolation { observer.sentCorruptData(holder.id) }
                reason = "\(error)"
                observer.failed(holder.id, reason)
            }
        }
        throw PullFailure(asked: asked, reason: reason)
    }

    private func getManifest(
        of id: Digest, on stream: any PeerStream, waitsIfBusy: Bool
    ) async throws -> LayerManifest {
        let limits = limits
        return try await withStallGuard(on: stream, limits, failure: .stalled(limits)) { reportProgress in
            try await stream.send(TransferMessage.getManifest.encoded())
            var messages = HolderMessageReader(stream, waitsIfBusy: waitsIfBusy)
            var pull = ManifestPull(id)
            var assembler = PackAssembler()
            while let (message, bytes) = try await messages.next({ reportProgress(.waiting) }) {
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
    /// The pack's bytes, as many as it says.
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
