package import ClusterModel
internal import Foundation
package import OCI
internal import Cluster
package import Interfaces
internal import Solver
internal import SwiftProtobuf
internal import Telemetry

/// Both sides of "cachePush": a home node has layers written to a cache by a node that holds them.
package struct CachePushService: Sendable {
    /// Layers in one request: both messages have to fit into a packet of the stream.
    package static let layersMax = 256
    /// Progress that may wait for a slow home node; older progress is dropped, as newer replaces it.
    private static let eventsMax = 256

    package let push: CachePush
    let dialer: any PeerDialer

    package init(_ exports: PeerExportService) {
        push = CachePush(parts: exports.runner)
        dialer = exports.dialer
    }

    /// Writes for the home node that opened the stream, and stops when that ends it.
    package func serve(_ stream: any PeerStream) async throws {
        let message = try await stream.receive(Peerbuild_Peer_V1_CachePushRequest.self)
        try await BuildScope.joining(message.build.id) {
            try await serve(try request(message), on: stream)
        }
    }

    private func serve(_ request: CachePush.Request, on stream: any PeerStream) async throws {
        // What came of it is the newest event, and never dropped.
        let (events, continuation) = AsyncStream.makeStream(
            of: Peerbuild_Peer_V1_CachePushEvent.self, bufferingPolicy: .bufferingNewest(Self.eventsMax))
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask {
                defer { continuation.finish() }
                let outcome = await outcome(of: request) { status in
                    continuation.yield(.with { $0.progress = PeerMessage.progress(status) })
                }
                continuation.yield(outcome)
            }
            group.addTask { for await event in events { try await stream.send(event) } }
            group.addTask {
                while try await stream.receive() != nil {}
                throw CancellationError()
            }
            // The work and the sender of its events; the third waits for the home node's word.
            for _ in 0..<2 { try await group.next() }
            await stream.finish()
            group.cancelAll()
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
            return .with { $0.failed = PeerMessage.failure(VertexFailure("\(error)", blame: FailureCause(of: error))) }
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
                case nil: throw PeerCallError.malformed("an answer of an unknown kind")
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
