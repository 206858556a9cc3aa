internal import Cluster
internal import ClusterCache
package import ClusterModel
internal import Exporters
internal import Foundation
package import Interfaces
package import OCI
internal import RemoteCache
internal import Solver
internal import SwiftProtobuf
internal import Telemetry

/// Puts layers into a cache outside the cluster, on a node that has them.
package struct CachePush: Sendable {
    /// Layers that are packed and written at once.
    private static let concurrentLayersMax = 4
    private static let concurrentChecksMax = 16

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
    let runner: ExportRunner

    /// Writes the blobs that the cache lacks.
    ///
    /// - Returns: the blob of each layer; layers that no node gives are left out.
    package func run(
        _ request: Request, progress: @escaping OperationContext.Progress
    ) async throws -> [Digest: Descriptor] {
        let stores = CacheBackends(registry: runner.registry, session: request.session)
        let target = try CacheTarget(exporting: request.cache)
        guard let writer = try stores.writer(to: target) else { return [:] }
        let held = LayerPins(runner.fetcher.snapshots)
        defer { held.release() }
        let fetcher = runner.fetcher
        let exporter = runner.imageWriter(for: request.session, progress: progress)
        return try await withThrowingTaskGroup(of: (Digest, Descriptor)?.self) { group in
            var blobs: [Digest: Descriptor] = [:]
            for (index, layer) in request.layers.enumerated() {
                if index >= Self.concurrentLayersMax, let (id, blob) = try await group.next() ?? nil { blobs[id] = blob }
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
        let descriptor = annotatedDescriptor(blob)
        let id = "writing layer \(descriptor.digest)"
        progress(.started(id))
        try await writer.write(descriptor) { try await exporter.source(of: blob) }
        progress(.done(id))
        return descriptor
    }

    /// Which blobs the cache has, as this node sees it.
    package func present(_ blobs: [Descriptor], in request: Request) async throws -> Set<Digest> {
        let stores = CacheBackends(registry: runner.registry, session: request.session)
        guard let writer = try stores.writer(to: try CacheTarget(exporting: request.cache)) else { return [] }
        return try await withThrowingTaskGroup(of: Digest?.self) { group in
            var present: Set<Digest> = []
            for (index, blob) in blobs.enumerated() {
                if index >= Self.concurrentChecksMax, let digest = try await group.next() ?? nil { present.insert(digest) }
                group.addTask { try await writer.has(blob) ? blob.digest : nil }
            }
            for try await case let digest? in group { present.insert(digest) }
            return present
        }
    }

    private static func annotatedDescriptor(_ blob: ImageWriter.Blob) -> Descriptor {
        var descriptor = blob.descriptor
        descriptor.annotations = (descriptor.annotations ?? [:]).merging([
            ImportedCache.diffIDAnnotation: blob.diffID.description, ImportedCache.createdAnnotation: blob.created,
        ]) { $1 }
        return descriptor
    }
}

/// Both sides of "cachePush": a home node has layers written to a cache by a node that holds them.
package struct CachePushService: Sendable {
    /// Layers in one request: both messages have to fit into a packet of the stream.
    package static let layersMax = 256

    package let push: CachePush
    let dialer: any PeerDialer

    package init(_ exports: PeerExportService) {
        push = CachePush(runner: exports.runner)
        dialer = exports.dialer
    }

    /// Writes for the home node that opened the stream, and stops when that ends it.
    package func serve(_ stream: any PeerStream) async throws {
        let message = try await stream.receive(Peerbuild_Peer_V1_CachePushRequest.self)
        let request = try request(message)
        try await BuildScope.joining(message.build.id) {
            try await stream.respond { await outcome(of: request, progress: $0) } progress: { status in
                .with { $0.progress = status }
            }
        }
    }

    private func outcome(
        of request: CachePush.Request, progress: @escaping OperationContext.Progress
    ) async -> Peerbuild_Peer_V1_CachePushEvent {
        do {
            let blobs = try await Span.around("export cache from a holder") {
                try await push.run(request, progress: progress)
            }
            return .with {
                $0.done.blobs = blobs.sorted { $0.key < $1.key }.map { layer, blob in
                    .with {
                        $0.layer = Data(layer.bytes)
                        $0.mediaType = blob.mediaType
                        $0.digest = Data(blob.digest.bytes)
                        $0.size = blob.size
                        $0.annotations = blob.annotations ?? [:]
                    }
                }
            }
        } catch {
            return .with { $0.failed = PeerMessage.failure(VertexFailure("\(error)", cause: FailureCause(of: error))) }
        }
    }

    private func request(_ message: Peerbuild_Peer_V1_CachePushRequest) throws -> CachePush.Request {
        guard message.layers.count <= Self.layersMax else {
            throw PeerCallError.malformed("\(message.layers.count) layers for a cache")
        }
        let coordinator = PeerID(rawValue: message.coordinator)
        return CachePush.Request(
            build: PeerMessage.identity(message.build), cache: CacheOption(type: message.type, attributes: message.attributes),
            layers: try message.layers.map(PeerMessage.layer), holders: [coordinator],
            session: message.hasSession_p ? RemoteSession(requester: .build(BuildID(message.build.id)), coordinator: coordinator, dialer: dialer) : nil)
    }

    /// Has a peer write layers that it holds.
    ///
    /// - Throws: when the peer is lost, cannot do it, or does not know how.
    package func push(
        _ request: CachePush.Request, at peer: PeerID, progress: @escaping OperationContext.Progress
    ) async throws -> [Digest: Descriptor] {
        try await dialer.withStream(.cachePush, to: peer) { stream in
            try await stream.send(
                Peerbuild_Peer_V1_CachePushRequest.with {
                    $0.build = PeerMessage.identity(request.build)
                    $0.coordinator = dialer.selfID.rawValue
                    $0.hasSession_p = request.session != nil
                    $0.type = request.cache.type
                    $0.attributes = request.cache.attributes
                    $0.layers = request.layers.map(PeerMessage.layer)
                })
            while true {
                switch try await stream.receive(Peerbuild_Peer_V1_CachePushEvent.self).event {
                case .progress(let status): progress(PeerMessage.progress(status))
                case .done(let done): return try Self.blobs(done, of: request)
                case .failed(let failure): throw PeerMessage.failure(failure)
                case nil: throw PeerCallError.malformed("a response of an unknown type")
                }
            }
        }
    }

    private static func blobs(
        _ done: Peerbuild_Peer_V1_CachePushEvent.Done, of request: CachePush.Request
    ) throws -> [Digest: Descriptor] {
        let wanted = Set(request.layers.map(\.id))
        var blobs: [Digest: Descriptor] = [:]
        for blob in done.blobs {
            let layer = try PeerMessage.digest(blob.layer)
            guard wanted.contains(layer), (0...LayerDescriptor.bytesMax).contains(blob.size) else {
                throw PeerCallError.malformed("a blob of \(blob.size) bytes for layer \(layer)")
            }
            blobs[layer] = Descriptor(
                mediaType: blob.mediaType, digest: try PeerMessage.digest(blob.digest), size: blob.size,
                annotations: blob.annotations)
        }
        return blobs
    }
}
