internal import Cluster
internal import ClusterCache
package import ClusterModel
internal import Exporters
package import Interfaces
package import OCI
internal import RemoteCache
internal import Solver

/// Puts layers into a cache outside the cluster, on a node that has them.
package struct CachePush: Sendable {
    /// Layers that are packed and written at once.
    private static let layersAtOnce = 4
    private static let questionsAtOnce = 16

    /// Layers for one `--cache-to` of a build.
    package struct Request: Sendable {
        package var build: BuildIdentity
        /// The cache as the client has named it.
        package var cache: CacheOption
        package var layers: [LayerDescriptor]
        /// Nodes that have the layers, if this one does not.
        package var holders: [PeerID]
        package var session: (any StepSession)?

        package init(
            build: BuildIdentity, cache: CacheOption, layers: [LayerDescriptor], holders: [PeerID],
            session: (any StepSession)?
        ) {
            self.build = build
            self.cache = cache
            self.layers = layers
            self.holders = holders
            self.session = session
        }
    }

    /// What it shares with pushes of images.
    let parts: ExportRunner

    /// Writes the blobs that the cache lacks.
    ///
    /// - Returns: the blob of each layer; layers that no node gives are left out.
    package func run(
        _ request: Request, progress: @escaping OperationContext.Progress
    ) async throws -> [Digest: Descriptor] {
        let stores = CacheStores(registry: parts.registry, session: request.session)
        let target = try CacheTarget(exporting: request.cache)
        guard let writer = try stores.writer(to: target) else { return [:] }
        let held = LayerPins(parts.fetcher.snapshots)
        defer { held.release() }
        let fetcher = parts.fetcher
        let exporter = parts.imageWriter(for: request.session, progress: progress)
        return try await withThrowingTaskGroup(of: (Digest, Descriptor)?.self) { group in
            var blobs: [Digest: Descriptor] = [:]
            for (index, layer) in request.layers.enumerated() {
                if index >= Self.layersAtOnce, let (id, blob) = try await group.next() ?? nil { blobs[id] = blob }
                group.addTask {
                    let tree = Assignment.Input(chain: LayerChain([layer]), holders: request.holders)
                    do {
                        _ = try await fetcher.hold(SnapshotSelection(tree: tree, selections: nil), in: held)
                    } catch is LayersUnavailable {
                        return nil
                    }
                    let blob = try await fetcher.integrity.checking {
                        try await Self.write(tree.chain, to: writer, as: target, by: exporter, progress)
                    }
                    return blob.map { (layer.id, $0) }
                }
            }
            for try await case let (id, blob)? in group { blobs[id] = blob }
            return blobs
        }
    }

    /// Packs a tree of one layer and writes its blob.
    private static func write(
        _ layer: LayerChain, to writer: any CacheWriter, as target: CacheTarget, by exporter: ImageWriter,
        _ progress: OperationContext.Progress
    ) async throws -> Descriptor? {
        let blobs = try await exporter.blobs(
            of: layer, compression: target.compression, isForced: target.isCompressionForced)
        guard let blob = blobs.first else { return nil }
        let descriptor = described(blob)
        let id = "writing layer \(descriptor.digest)"
        progress(.started(id))
        try await writer.write(descriptor) { try await exporter.source(of: blob) }
        progress(.done(id))
        return descriptor
    }

    /// Which blobs the cache has, as this node sees it.
    package func present(_ blobs: [Descriptor], in request: Request) async throws -> Set<Digest> {
        let stores = CacheStores(registry: parts.registry, session: request.session)
        guard let writer = try stores.writer(to: try CacheTarget(exporting: request.cache)) else { return [] }
        return try await withThrowingTaskGroup(of: Digest?.self) { group in
            var present: Set<Digest> = []
            for (index, blob) in blobs.enumerated() {
                if index >= Self.questionsAtOnce, let digest = try await group.next() ?? nil { present.insert(digest) }
                group.addTask { try await writer.has(blob) ? blob.digest : nil }
            }
            for try await case let digest? in group { present.insert(digest) }
            return present
        }
    }

    private static func described(_ blob: ImageWriter.Blob) -> Descriptor {
        var descriptor = blob.descriptor
        descriptor.annotations = (descriptor.annotations ?? [:]).merging([
            FoundCache.diffIDAnnotation: blob.diffID.description, FoundCache.createdAnnotation: blob.created,
        ]) { $1 }
        return descriptor
    }
}
