internal import ClusterModel
internal import ContentStore
internal import Interfaces
internal import OCI
internal import Snapshots
internal import Synchronization
internal import Tasks
internal import Telemetry

/// Downloads and unpacks the missing layers of one chain concurrently.
///
/// A blob is unpacked while it arrives. Its files then wait only for the plan of the layer below, which decides their
/// paths. Layers start in order and wait only for lower ones, so the concurrency limit cannot cause a deadlock.
final class LayerPull: Sendable {
    private final class Layer: Sendable {
        let blob: Descriptor
        let diffID: Digest
        let chainID: Digest
        /// The plan, until the next layer takes it; nil for a layer that already existed.
        let plan = Mutex<LayerPlan?>(nil)
        let planned = Promise<Void>()
        /// Fulfilled when the layer is stored and pinned.
        let stored = Promise<LayerDescriptor>()

        init(blob: Descriptor, diffID: Digest, chainID: Digest) {
            self.blob = blob
            self.diffID = diffID
            self.chainID = chainID
        }
    }

    private let loader: ImageLoader
    private let archives: LayerArchives
    private let layers: [Layer]
    private let progress: OperationContext.Progress
    private let fetch: @Sendable (Descriptor) async throws -> Void
    /// The layers are pinned until the chain is complete, because garbage collection may run at any time.
    private let pins = Mutex<[Digest]>([])

    /// Prepares to pull blobs with their diff ids, lowest first; `fetch` brings one into the content store.
    init(
        _ wanted: [(Descriptor, Digest)], into loader: ImageLoader, progress: @escaping OperationContext.Progress,
        fetch: @escaping @Sendable (Descriptor) async throws -> Void
    ) {
        self.loader = loader
        self.progress = progress
        self.fetch = fetch
        archives = LayerArchives(of: loader.snapshots)
        layers = zip(wanted, Digest.chainIDs(wanted.map(\.1))).map { Layer(blob: $0.0, diffID: $0.1, chainID: $1) }
    }

    /// Returns all layers, lowest first; the first failure cancels the other work.
    func run() async throws -> [LayerDescriptor] {
        defer { loader.snapshots.unpin(pins.withLock { $0 }) }
        let missing = layers.indices.filter { !reuse(layers[$0]) }
        var seen: Set<Digest> = []
        let blobs = missing.map { layers[$0].blob }.filter { seen.insert($0.digest).inserted }
        let downloads = Dictionary(uniqueKeysWithValues: blobs.map { ($0.digest, Promise<Void>()) })
        try await withThrowingTaskGroup(of: Void.self) { group in
            // Downloads have their own limit, so that they do not wait for a large lower layer.
            group.addTask {
                _ = try await blobs.concurrentMap(limit: ImageLoader.parallelMax) { blob in
                    try await self.fetch(blob)
                    downloads[blob.digest]?.fulfil(())
                }
            }
            group.addTask {
                _ = try await missing.concurrentMap(limit: ImageLoader.parallelMax) { index in
                    try await self.make(index, download: downloads[self.layers[index].blob.digest])
                }
            }
            for try await _ in group {}
        }
        return try await stored(below: layers.count)
    }

    /// Uses the stored layer for a position, if there is one.
    private func reuse(_ layer: Layer) -> Bool {
        guard let known = loader.known(chainID: layer.chainID, diffID: layer.diffID), (try? pin(known)) != nil else {
            return false
        }
        layer.planned.fulfil(())
        layer.stored.fulfil(known)
        return true
    }

    private func pin(_ layer: LayerDescriptor) throws {
        try loader.snapshots.pin([layer.id])
        pins.withLock { $0.append(layer.id) }
    }

    private func stored(below index: Int) async throws -> [LayerDescriptor] {
        var lower: [LayerDescriptor] = []
        for layer in layers[..<index] { lower.append(try await layer.stored.value) }
        return lower
    }

    private func make(_ index: Int, download: Promise<Void>?) async throws {
        let layer = layers[index]
        try Task.checkCancellation()
        let (unpacks, key) = (loader.unpacks, ActiveUnpacks.Key(chainID: layer.chainID))
        var lock = unpacks.locks.tryLock(key)
        defer { lock?.release() }
        if lock == nil {
            // Queued only with its blob, so that later pulls do not wait for this one's source.
            try await download?.value
            lock = unpacks.locks.request(key)
            // After a timeout it leaves the queue, so that later pulls continue as soon as the first one ends.
            if try await lock?.wait(timeout: unpacks.timeout) == false { lock?.release() }
        }
        // Another build may have unpacked it meanwhile.
        if reuse(layer) { return }
        let span = Span.begin("extract", ["digest": "\(layer.blob.digest)"])
        defer { span?.end() }
        let archive = try await unpack(layer, download: download)
        defer { archive.remove() }
        try Task.checkCancellation()
        let plan = try await plan(archive, at: index)
        layer.plan.withLock { $0 = plan }
        layer.planned.fulfil(())
        if plan.needsLowerLayers { _ = try await stored(below: index) }
        try await archives.importLayer(archive, as: plan)
        try pin(plan.layer)
        try loader.index.record(plan.layer, forChainID: layer.chainID)
        loader.index.proofs.insert(.diffID(layer.diffID, of: layer.blob.digest))
        report(layer, isDone: true)
        layer.stored.fulfil(plan.layer)
    }

    private func plan(_ archive: UnpackedArchive, at index: Int) async throws -> LayerPlan {
        if let lower = layers[..<index].last {
            try await lower.planned.value
            if let below = lower.plan.withLock({ $0.take() }) { return try await archives.plan(archive, over: below) }
        }
        return try await archives.plan(archive, over: LayerChain(try await stored(below: index)))
    }

    /// Unpacks a blob while it arrives, or else from the content store.
    private func unpack(_ layer: Layer, download: Promise<Void>?) async throws -> UnpackedArchive {
        let stream = GrowingBlob.Stream(of: layer.blob.digest, in: loader.content)
        // This fails if the blob was already stored or its download restarts; other errors recur below.
        async let arriving = try? archives.unpack(stream, diffID: layer.diffID, chargedTo: .current)
        if (try? await download?.value) != nil { report(layer, isDone: false) }
        stream.close()
        if let archive = await arriving { return archive }
        try Task.checkCancellation()
        do {
            return try await archives.unpack(
                loader.content.reader(of: layer.blob.digest), diffID: layer.diffID, chargedTo: .current)
        } catch {
            try Task.checkCancellation()
            // A blob that is damaged on disk is deleted and fetched again, once.
            guard try await !loader.content.hasIntact(layer.blob.digest) else { throw error }
            try await fetch(layer.blob)
            return try await archives.unpack(
                loader.content.reader(of: layer.blob.digest), diffID: layer.diffID, chargedTo: .current)
        }
    }

    private func report(_ layer: Layer, isDone: Bool) {
        progress(ProgressStatus("extracting \(layer.blob.digest)", action: "extracting", isDone: isDone))
    }
}
