internal import ClusterModel
internal import ContentStore
internal import GoFormats
package import ImageSource
package import OCI
internal import Snapshots
internal import Synchronization
internal import Tasks
internal import Transfer

/// Converts layers to blobs: the original blob of a pulled layer, or a deterministic archive.
package struct LayerPacker: Sendable {
    /// The annotation of layers whose timestamps were clamped to an epoch (util/converter in BuildKit v0.33).
    static let epochAnnotation = "buildkit/rewritten-timestamp"
    /// The attributes of an exporter that `packAhead` reads.
    package static let attributes = [
        "compression", "compression-level", "rewrite-timestamp", "source-date-epoch", DeltaExport.attribute,
    ]

    /// The blobs that are being made, and the number of exports that need each of them.
    private static let running = KeyedLock<String>()
    private static let awaited = Mutex<[String: Int]>([:])

    let loader: ImageLoader
    let compression: LayerCompression
    /// Whether base layers with another compression are recompressed (`force-compression`).
    let isForced: Bool
    let usesOCITypes: Bool
    /// Whether non-distributable layers keep their media type and URLs (`prefer-nondist-layers`).
    var keepsForeignLayers = false
    /// Gets each blob that was made on this node, while other layers may still be packed.
    var packed: @Sendable (Descriptor) -> Void = { _ in }

    /// Returns the blobs of a chain; base layers keep their original blobs, which need not be on this node.
    ///
    /// `epoch`, in Unix seconds, clamps the file timestamps of all other layers; it is `SOURCE_DATE_EPOCH` if the
    /// export has `rewrite-timestamp`. `base` lists the diff ids of the base image.
    func pack(_ chain: LayerChain, epoch: Int64?, base: [Digest]) async throws -> [ImageWriter.Blob] {
        let baseCount = zip(chain.layers, base).prefix { $0.diffID == $1 }.count
        return try await chain.layers.indices.concurrentMap(limit: ImageLoader.parallelMax) { index in
            try Task.checkCancellation()
            return try await pack(chain.layers[index], epoch: index < baseCount ? nil : epoch)
        }
    }

    private func pack(_ layer: LayerDescriptor, epoch: Int64?) async throws -> ImageWriter.Blob {
        if epoch == nil, let blob = layer.blob, let diffID = layer.diffID, isKept(blob),
            // A blob from a remote cache without a registry may have been evicted.
            layer.isLazy || loader.content.contains(blob.digest) || !BlobOrigin.all(of: blob).isEmpty
        {
            return ImageWriter.Blob(
                descriptor: normalized(blob), diffID: diffID, origins: BlobOrigin.all(of: blob),
                created: try created(layer))
        }
        guard !layer.isLazy else { throw LazyLayerError() }
        let made = try await blob(of: layer.id, epoch, Self.attributes(of: layer), inBackground: false)
        let blob = described(made.blob, epoch: epoch)
        packed(blob)
        return ImageWriter.Blob(descriptor: blob, diffID: made.diffID, origins: [], created: try created(layer))
    }

    /// Returns the blob of a new layer whose files all belong to pinned layers, and whose times are already clamped.
    func pack(_ files: LayerManifest, epoch: Int64?) async throws -> ImageWriter.Blob {
        let snapshots = loader.snapshots
        let layer = try await BlockingThread.run {
            try DerivedSnapshots(in: snapshots, chargedTo: .current).build(files.entries)
        }
        let made = try await blob(of: layer.id, nil, .all, inBackground: false)
        return blob(kept: made.blob, diffID: made.diffID, epoch: epoch, origins: [])
    }

    /// Describes an existing blob as if this export had packed it.
    func blob(kept blob: Descriptor, diffID: Digest, epoch: Int64?, origins: [BlobOrigin]) -> ImageWriter.Blob {
        let plain = Descriptor(mediaType: compression.mediaType(oci: true), digest: blob.digest, size: blob.size)
        return ImageWriter.Blob(
            descriptor: described(plain, epoch: epoch), diffID: diffID, origins: origins, created: nil)
    }

    private func described(_ blob: Descriptor, epoch: Int64?) -> Descriptor {
        var blob = normalized(blob)
        if let epoch { blob.annotations = (blob.annotations ?? [:]).merging([Self.epochAnnotation: "\(epoch)"]) { $1 } }
        return blob
    }

    /// BuildKit converts the archive of a pulled layer, which keeps its attributes.
    static func attributes(of layer: LayerDescriptor) -> PackedAttributes { layer.blob == nil ? .capabilities : .all }

    /// Stores the blob of a step's layer for an export with these attributes, at a low priority until that waits for it.
    ///
    /// It does nothing if the blob depends on an epoch that only the frontend's result will have, or for a delta export.
    ///
    /// - Throws: the errors that the export would have.
    package static func packAhead(_ layer: Digest, attributes: [String: String], loader: ImageLoader) async throws {
        let input = ExportInput(items: [], metadata: [:], attributes: attributes)
        let rewritesTimes = try input.flag("rewrite-timestamp", default: false)
        let epoch = rewritesTimes ? attributes["source-date-epoch"].flatMap { Int64($0) } : nil
        guard epoch != nil || !rewritesTimes, !input.isDelta else { return }
        let packer = LayerPacker(
            loader: loader, compression: try LayerCompression(attributes: attributes), isForced: false,
            usesOCITypes: true)
        _ = try await packer.blob(of: layer, epoch, .capabilities, inBackground: true)
    }

    /// Returns the stored blob of a layer, which only one task at a time compresses.
    private func blob(
        of layer: Digest, _ epoch: Int64?, _ attributes: PackedAttributes, inBackground: Bool
    ) async throws -> LayerBlobIndex.Packed {
        // An untrusted build compresses at a low priority, so no other one waits for it.
        let name =
            "\(loader.snapshots.path(of: layer)) \(compression) \(epoch ?? -1) \(DiskWrite.account?.isUntrusted == true)"
        if !inBackground { Self.awaited.withLock { $0[name, default: 0] += 1 } }
        defer { if !inBackground { Self.awaited.withLock { $0[name] = $0[name].flatMap { $0 > 1 ? $0 - 1 : nil } } } }
        return try await Self.running.withLock(name) {
            if let known = loader.index.packed(layer, compression, epoch: epoch, attributes: attributes),
                loader.content.contains(known.blob.digest)
            {
                return known
            }
            let made = try await BlockingThread.runCancellable { isStopped in
                var isLow = inBackground
                if isLow { BlockingThread.setLowPriority(true) }
                defer { if isLow { BlockingThread.setLowPriority(false) } }
                return try archive(layer, epoch, attributes) {
                    if isLow, Self.awaited.withLock({ !$0.isEmpty && $0[name] != nil }) {
                        BlockingThread.setLowPriority(false)
                        isLow = false
                    }
                    return isStopped()
                }
            }
            try loader.index.record(made, for: layer, compression, epoch: epoch, attributes: attributes)
            return made
        }
    }

    private func isKept(_ blob: Descriptor) -> Bool {
        !isForced || LayerCompression.algorithm(of: blob) == compression.algorithm
    }

    private func archive(
        _ layer: Digest, _ epoch: Int64?, _ attributes: PackedAttributes, isStopped: () -> Bool
    ) throws -> LayerBlobIndex.Packed {
        let writer = try loader.content.ingest()
        defer { writer.abort() }
        let archives = LayerArchives(of: loader.snapshots)
        let diffID: Digest
        var annotations: [String: String]?
        var sections: [GzipSectionIndex.Section] = []
        if compression.algorithm == .estargz {
            let estargz = EStargzWriter(level: compression.level) { try writer.write($0) }
            _ = try archives.exportTar(
                layer, latest: epoch, attributes: attributes, to: estargz.write, headerWritten: estargz.begin,
                isStopped: isStopped)
            let result = try estargz.finish()
            diffID = result.diffID
            annotations = result.annotations
        } else {
            var compressor = try StreamCompressor(compression) { [loader] in
                loader.index.sections.compressed($0, in: loader.content)
            }
            diffID = try archives.exportTar(
                layer, latest: epoch, attributes: attributes,
                to: { bytes in try compressor.write(bytes) { try writer.write($0) } },
                headerWritten: { compressor.begin($0) }, isStopped: isStopped)
            try compressor.finish { try writer.write($0) }
            sections = compressor.sections
        }
        let size = writer.written
        let blob = Descriptor(
            mediaType: compression.mediaType(oci: true), digest: try writer.commit(), size: size,
            annotations: annotations)
        loader.index.sections.record(sections, of: blob.digest)
        return LayerBlobIndex.Packed(diffID: diffID, blob: blob)
    }

    /// Removes internal annotations and converts the media type to the image's family, OCI or Docker.
    private func normalized(_ blob: Descriptor) -> Descriptor {
        let compression = LayerCompression.algorithm(ofMediaType: blob.mediaType).map { LayerCompression($0) }
        let urls = keepsForeignLayers ? ForeignLayer.urls(of: blob) : []
        if !urls.isEmpty, let foreign = compression?.foreignMediaType(oci: usesOCITypes) {
            var descriptor = Descriptor(mediaType: foreign, digest: blob.digest, size: blob.size)
            descriptor.urls = urls
            return descriptor
        }
        let type = compression?.mediaType(oci: usesOCITypes) ?? blob.mediaType
        let annotations = usesOCITypes ? EStargz.annotations(of: blob) : [:]
        return Descriptor(mediaType: type, digest: blob.digest, size: blob.size, annotations: annotations.nonEmpty)
    }

    /// Returns a layer's creation time, which is the same on every node.
    ///
    /// It is the time of the layer's step if that is recorded, and otherwise the time of its newest file.
    func created(_ layer: LayerDescriptor) throws -> String? {
        if let created = layer.created { return Timestamp(unixNanoseconds: created).rfc3339 }
        guard !layer.isLazy else { return nil }
        let entries: [LayerEntry] = try loader.snapshots.manifest(of: layer.id).entries
        var newest: FileTime = FileTime()
        for index in entries.indices where entries[index].modified > newest && !entries[index].isWhiteout {
            newest = entries[index].modified
        }
        return Timestamp(seconds: newest.seconds, nanoseconds: newest.nanoseconds).rfc3339
    }
}
