internal import ClusterModel
internal import ContentStore
internal import Files
internal import GoFormats
internal import ImageSource
internal import Interfaces
internal import OCI
internal import Snapshots
internal import Synchronization
internal import Tasks
internal import Transfer

/// Making the layers of one platform's image.
extension DeltaExport {
    /// The layers of an image, and what its config and attestations need to know about them.
    struct Layers: Sendable {
        var blobs: [ImageWriter.Blob]
        var baseCount: Int
        /// The file lists of all layers; nil if they are those of the ordinary export.
        var files: [LayerManifest]?
        /// The previous image with its digest, if any of its layers is kept.
        var previous: String?
        /// The comment of a last history entry.
        var comment: String
    }

    /// The number of Python's bytecode files that are checked, at even distances.
    private static let bytecodeSamples = 32

    /// `epoch` and `base` are as in `LayerPacker.pack`.
    func layers(
        of item: ExportInput.Item, epoch: Int64?, base: [Digest], _ packer: LayerPacker, _ writer: ImageWriter
    ) async throws -> Layers {
        let chain = item.chain.layers
        // Other frontends than the Dockerfile's may not name the base image.
        let baseCount =
            item.baseConfig == nil && epoch == nil
            ? chain.prefix { $0.blob != nil }.count : zip(chain, base).prefix { $0.diffID == $1 }.count
        let snapshots = writer.loader.snapshots
        let wanted = try await BlockingThread.run {
            try chain.dropFirst(baseCount).map { layer in
                guard !layer.isLazy else { throw LazyLayerError() }
                return try LayerArchives(of: snapshots).manifest(
                    ofArchiveOf: layer.id, latest: epoch, attributes: LayerPacker.attributes(of: layer))
            }
        }
        if let epoch { checkBytecode(in: chain.dropFirst(baseCount), epoch: epoch, snapshots) }
        let baseBlobs = try await packer.pack(LayerChain(Array(chain.prefix(baseCount))), epoch: nil, base: [])
        var layers = Layers(blobs: baseBlobs, baseCount: baseCount, comment: comment(baseCount: baseCount))
        var (kept, lists, added) = ([ImageWriter.Blob](), wanted, [LayerManifest]?.none)
        do {
            if let (plan, image, previous) = try await plan(
                item, baseBlobs.map(\.diffID), wanted, epoch: epoch, packer, writer)
            {
                kept = image.layers.dropFirst(baseCount).prefix(plan.keptCount).map {
                    packer.blob(kept: $0.blob, diffID: $0.diffID, epoch: epoch, origins: image.origins)
                }
                lists = previous.prefix(plan.keptCount) + plan.added
                added = plan.isOrdinary ? nil : plan.added
                layers.previous = image.name
                outcome.withLock {
                    $0.keepsLayers = true
                    $0.hiddenBytes += plan.hiddenBytes
                    if let saved = image.saved { $0.savedImages.append(saved) } else { $0.usesRegistryLayers = true }
                }
            }
        } catch  where !(error is LazyLayerError) {
            try Task.checkCancellation()
            warn("\(error); exporting all layers")
        }

        let new: [ImageWriter.Blob]
        if let added {
            new = try await added.concurrentMap(limit: ImageLoader.parallelMax) {
                try await packer.pack($0, epoch: epoch)
            }
            layers.files = try chain.prefix(baseCount).map { try snapshots.manifest(of: $0.id) } + lists
        } else {
            new = try await packer.pack(
                LayerChain(Array(chain.dropFirst(baseCount + kept.count))), epoch: epoch, base: [])
        }
        layers.blobs += kept + new
        // A layer from a remote cache may keep the archive of another builder.
        let isOwn = chain.dropFirst(baseCount).map { $0.blob == nil || epoch != nil }
        let known = zip(kept + new, lists).enumerated().filter {
            added != nil || $0.offset < kept.count || isOwn[$0.offset]
        }
        outcome.withLock {
            $0.reusedBytes += kept.reduce(0) { $0 + $1.descriptor.size }
            $0.newBytes += new.reduce(0) { $0 + $1.descriptor.size }
            $0.lists += known.map { ($0.element.0, $0.element.1) }
        }
        return layers
    }

    /// Returns nil if the export starts a new chain, and throws if it cannot use the previous image.
    private func plan(
        _ item: ExportInput.Item, _ baseDiffIDs: [Digest], _ wanted: [LayerManifest], epoch: Int64?,
        _ packer: LayerPacker,
        _ writer: ImageWriter
    ) async throws -> (DeltaPlan, ImageLayers, previous: [LayerManifest])? {
        if let obstacle { throw obstacle }
        guard input.inlineCache(for: item) == nil else {
            throw Obstacle("an inline cache needs the layers of the steps; use --cache-to type=registry")
        }
        guard packer.compression.algorithm != .estargz else {
            throw Obstacle("eStargz is not supported; use gzip or zstd")
        }
        if let entry = wanted.lazy.compactMap(\.ambiguousEntry).first {
            throw Obstacle("runtimes differ in how they unpack \(entry.displayPath)")
        }
        func startNewChain(because reason: String) -> (DeltaPlan, ImageLayers, [LayerManifest])? {
            report("exporting all layers, because " + reason)
            return nil
        }
        guard !input.delta.ignoresCache else { return startNewChain(because: "of --no-cache") }
        let (base, baseCount) = (item.chain.layers.prefix(baseDiffIDs.count), baseDiffIDs.count)
        let image = try await openPrevious(for: item.platform, writer)
        if let reason = reasonForNewChain(image, base: baseDiffIDs) { return startNewChain(because: reason) }
        guard !item.chain.isLazy else { throw LazyLayerError() }
        let previous = try await files(of: image, above: baseCount, wantedBytes: DeltaPlan.size(wanted), packer)
        let plan = try await BlockingThread.run { [snapshots = writer.loader.snapshots] in
            try DeltaPlan(base: base.map { try snapshots.manifest(of: $0.id) }, previous: previous, wanted: wanted)
        }
        if plan.retimedBytes > max(1 << 20, DeltaPlan.size(plan.added) / 4) {
            warn(
                "\(ByteSize.format(plan.retimedBytes)) of files differ from the previous image only in their times; "
                    + (epoch == nil
                        ? "add rewrite-timestamp=true and --build-arg SOURCE_DATE_EPOCH=1"
                        : "use the same SOURCE_DATE_EPOCH in every build, not the time of the commit"))
        }
        guard plan.keptCount > 0 else { return startNewChain(because: "no previous layer is worth keeping") }
        try await checkPresence(
            of: image.layers.dropFirst(baseCount).prefix(plan.keptCount).map(\.blob), in: image, writer)
        return (plan, image, previous)
    }

    /// Warns if Python will ignore bytecode, because it has recorded a time that the export replaces (PEP 552).
    private func checkBytecode(in layers: ArraySlice<LayerDescriptor>, epoch: Int64, _ snapshots: SnapshotStore) {
        for layer in layers {
            let entries = (try? snapshots.manifest(of: layer.id).entries) ?? []
            let files = entries.filter { $0.path.suffix(4).elementsEqual(".pyc".utf8) }
            for index in stride(from: 0, to: files.count, by: files.count / Self.bytecodeSamples + 1) {
                guard let header = try? snapshots.start(of: files[index], in: layer.id, count: 12), header.count == 12,
                    header[2..<8] == [0x0d, 0x0a, 0, 0, 0, 0],
                    header[8...].reversed().reduce(Int64(0), { $0 << 8 | Int64($1) }) > epoch
                else { continue }
                return warn(
                    "Python will compile \(files[index].displayPath) again at each start, because the time of its "
                        + "source changes; add `ARG SOURCE_DATE_EPOCH` to its stage, and let the installer or "
                        + "`python -m compileall -f` compile it, not an import")
            }
        }
    }
}
