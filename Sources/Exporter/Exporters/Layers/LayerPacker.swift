internal import GoFormats
internal import ImageSource
internal import ClusterModel
internal import ContentStore
internal import OCI
internal import Snapshots
internal import Tasks
internal import Transfer

/// Turns layers into blobs: the bytes they came as, or a deterministic archive of their own.
struct LayerPacker: Sendable {
    /// A layer as an image refers to it.
    struct Packed: Sendable {
        var blob: Descriptor
        var diffID: Digest
        /// Registries that have the blob already.
        var origins: [BlobOrigin]
        /// RFC 3339 time at which it was made.
        var created: String
    }

    /// How manifests say that a layer's files are no newer than a time (util/converter of BuildKit v0.33).
    static let epochAnnotation = "buildkit/rewritten-timestamp"

    let loader: ImageLoader
    let compression: LayerCompression
    /// Pack base layers anew when they are compressed otherwise.
    let isForced: Bool
    let usesOCITypes: Bool
    /// Whether layers that registries may not distribute stay so, with the places where they can be had.
    var keepsForeignLayers = false

    /// The blobs of a tree; layers of the base image keep their registry's bytes, which need not be here.
    ///
    /// With an `epoch` no file of the other layers is newer than that, in seconds since 1970. `base` are the diff ids of
    /// the base image.
    func pack(_ chain: LayerChain, epoch: Int64?, base: [Digest]) async throws -> [Packed] {
        let baseCount = zip(chain.layers, base).prefix { $0.diffID == $1 }.count
        let packed = try await ImageLoader.parallel(Array(chain.layers.indices)) { index in
            try Task.checkCancellation()
            return (index: index, layer: try await pack(chain.layers[index], epoch: index < baseCount ? nil : epoch))
        }
        return packed.sorted { $0.index < $1.index }.map(\.layer)
    }

    private func pack(_ layer: LayerDescriptor, epoch: Int64?) async throws -> Packed {
        if epoch == nil, let blob = layer.blob, let diffID = layer.diffID, isKept(blob),
            // Blobs of caches without a registry may be gone by now.
            loader.content.contains(blob.digest) || !BlobOrigin.all(of: blob).isEmpty
        {
            return Packed(
                blob: normalized(blob), diffID: diffID, origins: BlobOrigin.all(of: blob),
                created: try created(layer))
        }
        var made: LayerBlobIndex.Packed
        if let known = loader.index.packed(layer.id, compression, epoch: epoch), loader.content.contains(known.blob.digest) {
            made = known
        } else {
            made = try await BlockingThread.run { try archive(layer.id, epoch) }
            try loader.index.record(made, for: layer.id, compression, epoch: epoch)
        }
        made.blob = normalized(made.blob)
        if let epoch {
            made.blob.annotations = (made.blob.annotations ?? [:]).merging([Self.epochAnnotation: "\(epoch)"]) { $1 }
        }
        return Packed(blob: made.blob, diffID: made.diffID, origins: [], created: try created(layer))
    }

    private func isKept(_ blob: Descriptor) -> Bool {
        !isForced || LayerCompression.algorithm(of: blob) == compression.algorithm
    }

    private func archive(_ layer: Digest, _ epoch: Int64?) throws -> LayerBlobIndex.Packed {
        let writer = try loader.content.ingest()
        defer { writer.abort() }
        let archives = LayerArchives(of: loader.snapshots)
        let diffID: Digest
        var annotations: [String: String]?
        if compression.algorithm == .estargz {
            let estargz = EStargzWriter(level: compression.level) { try writer.write($0) }
            _ = try archives.exportTar(layer, latest: epoch, to: estargz.write, headerWritten: estargz.begin)
            let result = try estargz.finish()
            diffID = result.diffID
            annotations = result.annotations
        } else {
            var compressor = try StreamCompressor(compression)
            diffID = try archives.exportTar(layer, latest: epoch) { bytes in
                try compressor.write(bytes) { try writer.write($0) }
            }
            try compressor.finish { try writer.write($0) }
        }
        let size = writer.written
        let blob = Descriptor(
            mediaType: compression.mediaType(oci: true), digest: try writer.commit(), size: size,
            annotations: annotations)
        return LayerBlobIndex.Packed(diffID: diffID, blob: blob)
    }

    /// The blob without what is only known here, typed as the other parts of the image.
    private func normalized(_ blob: Descriptor) -> Descriptor {
        let type: String
        switch LayerCompression.algorithm(ofMediaType: blob.mediaType) {
        case nil: type = blob.mediaType
        case let algorithm?:
            let compression = LayerCompression(algorithm)
            let urls = keepsForeignLayers ? ForeignLayer.urls(of: blob) : []
            if !urls.isEmpty, let foreign = compression.foreignMediaType(oci: usesOCITypes) {
                var descriptor = Descriptor(mediaType: foreign, digest: blob.digest, size: blob.size)
                descriptor.urls = urls
                return descriptor
            }
            type = compression.mediaType(oci: usesOCITypes)
        }
        let annotations = usesOCITypes ? EStargz.annotations(of: blob) : [:]
        return Descriptor(
            mediaType: type, digest: blob.digest, size: blob.size, annotations: annotations.isEmpty ? nil : annotations)
    }

    /// When the layer was made: the time of its step, which travels with it; else that of its newest file, which follows
    /// from the layer's name, so that every node writes the same config.
    private func created(_ layer: LayerDescriptor) throws -> String {
        if let created = layer.created { return Timestamp(unixNanoseconds: created).rfc3339 }
        var newest = FileTime()
        for entry in try loader.snapshots.manifest(of: layer.id).entries where !entry.isWhiteout && entry.modified > newest {
            newest = entry.modified
        }
        return Timestamp(seconds: newest.seconds, nanoseconds: newest.nanoseconds).rfc3339
    }
}
