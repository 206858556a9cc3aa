internal import Cluster
internal import ClusterCache
package import ClusterModel
internal import Exporters
internal import Foundation
internal import ImageSource
package import Interfaces
package import OCI
internal import RemoteCache
internal import Solver
internal import SwiftProtobuf
internal import Tasks

/// Writes layers to a remote cache, on a node that holds them.
///
/// A coordinator has a holder do so through the `export` service.
package struct CachePush: Sendable {
    /// The maximum number of layers per request, so that request and response each fit one stream message.
    package static let layersMax = 256
    /// The number of layers that are packed and written concurrently.
    private static let concurrentLayersMax = 4
    private static let concurrentChecksMax = 16

    /// The layers for one `--cache-to` of a build.
    package struct Request: Sendable {
        package var build: BuildIdentity
        /// The cache as the client specified it.
        package var cache: CacheOption
        package var layers: [LayerDescriptor]
        /// The nodes that hold the layers, if this one does not.
        package var holders: [Holder]
        package var session: (any StepSession)?

        package init(
            build: BuildIdentity, cache: CacheOption, layers: [LayerDescriptor], holders: [Holder],
            session: (any StepSession)?
        ) {
            self.build = build
            self.cache = cache
            self.layers = layers
            self.holders = holders
            self.session = session
        }
    }

    /// Provides the registry client, fetcher and image writer.
    private let runner: ExportRunner
    private let dialer: any PeerDialer

    package init(_ exports: PeerExportService, runner: ExportRunner? = nil) {
        self.runner = runner ?? exports.runner
        dialer = exports.dialer
    }

    /// Writes the blobs that the cache lacks.
    ///
    /// - Returns: the blob of each layer; layers that no node and no lazy source can deliver are omitted.
    package func run(
        _ request: Request, progress: @escaping OperationContext.Progress
    ) async throws -> [Digest: Descriptor] {
        try await runner.fetcher.charging(request.build.scope) { try await write(request, progress: progress) }
    }

    private func write(
        _ request: Request, progress: @escaping OperationContext.Progress
    ) async throws -> [Digest: Descriptor] {
        let stores = CacheBackends(
            registry: runner.registry, session: request.session, scope: request.build.scope,
            egress: request.build.egress, settings: request.build.settings)
        let target = try CacheTarget(exporting: request.cache)
        guard let writer = try stores.writer(to: target) else { return [:] }
        let held = LayerPins(runner.fetcher.snapshots)
        defer { held.release() }
        let fetcher = runner.fetcher
        let exporter = runner.imageWriter(for: request.session, of: request.build, progress: progress)
        let blobs = try await request.layers.concurrentMap(limit: Self.concurrentLayersMax) {
            layer -> (Digest, Descriptor)? in
            let chain = LayerChain([layer])
            do {
                try await fetcher.hold(chain.withoutLazyLayers, from: request.holders, in: held)
                return try await fetcher.integrity.checking {
                    try await Self.write(chain, to: writer, as: target, by: exporter, progress).map { (layer.id, $0) }
                }
            } catch is LayersUnavailable, is LazyLayerError {
                return nil
            }
        }
        return Dictionary(blobs.compactMap(\.self)) { _, last in last }
    }

    /// Packs a single layer and writes its blob.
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
        defer { progress(.done(id)) }
        var mountable = descriptor
        for origin in blob.origins {
            mountable.annotations?[BlobOrigin.annotationPrefix + origin.host] = origin.repository
        }
        try await writer.write(mountable) { try await exporter.source(of: blob) }
        return descriptor
    }

    /// Returns the blobs that the cache has, as seen from this node.
    package func present(_ blobs: [Descriptor], in request: Request) async throws -> Set<Digest> {
        let stores = CacheBackends(
            registry: runner.registry, session: request.session, scope: request.build.scope,
            egress: request.build.egress, settings: request.build.settings)
        guard let writer = try stores.writer(to: try CacheTarget(exporting: request.cache)) else { return [] }
        let present = try await blobs.concurrentMap(limit: Self.concurrentChecksMax) {
            try await writer.has($0) ? $0.digest : nil
        }
        return Set(present.compactMap(\.self))
    }

    private static func annotatedDescriptor(_ blob: ImageWriter.Blob) -> Descriptor {
        var descriptor = blob.descriptor
        var annotations = descriptor.annotations ?? [:]
        annotations[ImportedCache.diffIDAnnotation] = blob.diffID.description
        annotations[ImportedCache.createdAnnotation] = blob.created
        descriptor.annotations = annotations
        return descriptor
    }

    // MARK: Peer service

    func serve(_ message: Peerbuild_Peer_V1_CachePushRequest, on stream: any PeerStream) async throws {
        let request = try request(message)
        try await stream.respond(for: message.build.id, span: "export cache from a holder") { progress in
            var result = Peerbuild_Peer_V1_CachePushResult()
            let blobs = try await run(request, progress: progress)
            result.blobs = blobs.sorted { $0.key < $1.key }.map { layer, blob in
                .with {
                    $0.layer = Data(layer.bytes)
                    $0.mediaType = blob.mediaType
                    $0.digest = Data(blob.digest.bytes)
                    $0.size = blob.size
                    $0.annotations = blob.annotations ?? [:]
                }
            }
            return .cachePushed(result)
        }
    }

    private func request(_ message: Peerbuild_Peer_V1_CachePushRequest) throws -> Request {
        guard message.layers.count <= Self.layersMax else {
            throw PeerCallError.malformed("\(message.layers.count) layers for a cache")
        }
        let coordinator = PeerID(rawValue: message.coordinator)
        return Request(
            build: try PeerMessage.identity(message.build),
            cache: CacheOption(type: message.type, attributes: message.attributes),
            layers: try message.layers.map(PeerMessage.layer), holders: [.node(coordinator)],
            session: message.hasSession_p
                ? RemoteSession(requester: .build(BuildID(message.build.id)), coordinator: coordinator, dialer: dialer)
                : nil)
    }

    /// Asks a peer to write layers that it holds.
    ///
    /// - Throws: if the peer is unreachable or the write fails.
    package func push(
        _ request: Request, at peer: PeerID, progress: @escaping OperationContext.Progress
    ) async throws -> [Digest: Descriptor] {
        let message = Peerbuild_Peer_V1_CachePushRequest.with {
            $0.build = PeerMessage.identity(request.build)
            $0.coordinator = dialer.selfID.rawValue
            $0.hasSession_p = request.session != nil
            $0.type = request.cache.type
            $0.attributes = request.cache.attributes
            $0.layers = request.layers.map(PeerMessage.layer)
        }
        guard case .cachePushed(let result) = try await dialer.export(.cachePush(message), at: peer, progress: progress)
        else { throw PeerCallError.malformed("a response of an unknown type") }
        return try Self.blobs(result, of: request)
    }

    private static func blobs(
        _ done: Peerbuild_Peer_V1_CachePushResult, of request: Request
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
