internal import CacheMap
internal import CacheMounts
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import ContentStore
internal import Contexts
internal import Coordinator
internal import Dashboard
internal import Execution
internal import Foundation
internal import History
internal import Interfaces
internal import Logging
internal import Login
internal import OCI
internal import SavedImages
internal import Scheduler
internal import Snapshots
internal import Solver
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks
internal import Telemetry
internal import Wire

/// Serves the streams that peers open.
struct PeerServer: Sendable {
    /// The maximum number of keys in one `have` request.
    static let keysMax = 1_024
    /// The size of a response to `have` at which its lookahead ends, well below the limit of a message.
    private static let lookaheadBytesMax = 512 << 10
    /// The timeout for the request that opens a pull.
    ///
    /// Until it arrives, the stream occupies one of the transfer slots.
    static let pullRequestTimeout = Duration.seconds(10)

    let stores: NodeStores
    let peers: ClusterComponents
    let executing: ExecutionParts
    let coordinator: Coordinator
    let history: HistoryServer
    let dashboard: DashboardService
    let drains: DrainService
    let doctor: Doctor
    let revokedIdentities: RevokedIdentities
    let savedImages: SavedImageService
    let logins: LoginService
    let spans: SpanQueue?
    let logger: Logger
    private let failures = FailureLog()
    /// The result of `registry`, once the node has stored it.
    var services = PeerServiceRegistry()

    /// Registers every peer service with its handler.
    func registry() -> PeerServiceRegistry {
        let (cluster, exports) = (peers.cluster, executing.exports)
        let execution = ExecutionService(
            executor: executing.executor, dialer: cluster,
            clients: { [solver = coordinator.solver] in await solver.session(of: $0) })
        let replicaReceiver = ReplicaReceiver(
            stores: stores, records: executing.records, fetcher: executing.fetcher, cluster: cluster,
            digests: peers.digests)

        var services = PeerServiceRegistry()
        services.register(.gossip) { stream, _ in try await cluster.serveExchange(stream) }
        services.register(.keys) { stream, _ in try await peers.keys.serve(stream) }
        services.register(.echo) { await peers.stalls.serve($0, from: $1) }
        peers.maps.register(in: &services)

        services.register(.offer) { try await coordinator.scheduler.serveOffer($0, from: $1) }
        services.register(unary: .times) { request, _ in try await coordinator.scheduler.serveTimes(request) }
        services.register(.claim) { try await executing.claimServer.serve($0, from: $1) }
        services.register(.scopeSlots) { stream, _ in try await executing.executor.scopeSlots.serve(stream) }
        services.register(.execute) { stream, _ in try await execution.serve(stream) }
        services.register(.inputs) { stream, _ in try await execution.serveInputs(stream) }
        let imagePush = SavedImagePush(exports, index: savedImages, blobs: executing.savedBlobs)
        let exportServer = ExportServer(exports: exports, cachePush: CachePush(exports), imagePush: imagePush)
        services.register(.export) { stream, _ in try await exportServer.serve(stream) }
        services.register(.session) { stream, _ in try await coordinator.sessions.serve(stream) }

        services.register(.digests) { stream, _ in try await peers.digests.serve(stream) }
        services.register(unary: .have) { request, _ in try have(request) }
        services.register(unary: .content) { request, _ in try await content(request) }
        services.register(unary: .lease) { request, _ in try lease(request) }
        services.register(.reconcile) { try await executing.reconciliation.serve($0, from: $1) }
        services.register(.copies) { try await replicaReceiver.serve($0, from: $1) }
        services.register(.mounts) { try await executing.mounts.serve($0, from: $1) { cluster.isDraining } }
        services.register(.directories) { try await coordinator.contextReplicator.serve($0, from: $1) }

        services.register(.layer) { stream, _ in try await layer(stream) }
        services.register(.blob) { stream, _ in try await executing.blobServer.serveStored(stream) }
        services.register(.image) { stream, _ in try await executing.sharing.serve(stream, blobs: executing.blobServer)
        }
        savedImages.register(in: &services)
        services.register(unary: .corruption) { try await corruption($0, from: $1) }

        services.register(.drain) { stream, _ in try await drains.serve(stream) }
        services.register(.usage) { stream, _ in
            try await UsageService(dialer: cluster, disk: executing.disk).serve(stream)
        }
        let scopeUsage = ScopeUsageService(counters: executing.counters.scopes, dialer: cluster)
        services.register(unary: .scopeUsage) { request, _ in try scopeUsage.serve(request) }
        services.register(.history) { stream, _ in try await history.serve(stream) }
        services.register(.live) { stream, _ in try await dashboard.serve(stream) }
        services.register(unary: .login) { request, _ in await logins.serve(request) }
        services.register(.doctor) { try await doctor.serve($0, from: $1) }
        return services
    }

    /// Serves one call, in the caller's trace.
    func serve(_ name: String, from peer: PeerID, _ stream: any PeerStream) async {
        guard let (service, handler) = services[name] else {
            failures.log.withLock {
                $0.log(
                    .unknownService(peer), to: logger, .warning, "a peer called an unknown service",
                    ["service": "\(name)", "from": "\(peer)"])
            }
            return stream.reset()
        }
        do {
            let trace = BuildTraceContext(build: "", traceparent: stream.traceparent, spans: spans)
            try await BuildTraceContext.$current.withValue(trace) {
                try await drains.own.counting(service) { try await handler(stream, peer) }
            }
        } catch {
            failures.log.withLock {
                $0.log(
                    .failure(service, peer), to: logger, .debug, "a call from a peer failed",
                    ["service": "\(name)", "from": "\(peers.cluster.name(of: peer))", "error": "\(error)"])
            }
            stream.reset()
        }
    }

    private func have(_ request: Peerbuild_Peer_V1_HaveRequest) throws -> Peerbuild_Peer_V1_HaveResponse {
        guard request.keys.count <= Self.keysMax else { throw PeerCallError.malformed("\(request.keys.count) keys") }
        var response = Peerbuild_Peer_V1_HaveResponse()
        for bytes in request.keys {
            let leased = executing.records.lease(CacheKey(try PeerMessage.digest(bytes)), to: request.leaseOwner)
            response.records.append(leased.map { PeerMessage.record($0) } ?? Peerbuild_Peer_V1_Record())
        }
        guard !request.lookahead.isEmpty, let first = response.records.first?.canonicalKey, !first.isEmpty else {
            return response
        }
        let scope = try PeerMessage.scope(request.lookaheadScope)
        var bytes = try response.serializedData().count
        try PeerMessage.lookahead(request.lookahead).follow(from: CacheKey(try PeerMessage.digest(first))) { key in
            guard bytes <= Self.lookaheadBytesMax,
                let record = executing.records.lease(key.scoped(scope), to: request.leaseOwner)
            else { return nil }
            var next = Peerbuild_Peer_V1_HaveResponse.Following()
            (next.key, next.record) = (Data(key.scoped(scope).digest.bytes), PeerMessage.record(record))
            bytes += (try? next.serializedData().count) ?? 0
            if bytes <= Self.lookaheadBytesMax { response.following.append(next) }
            return record.canonicalKey
        }
        return response
    }

    /// Responds to a `have` query that arrived as a datagram.
    func answer(_ request: HaveQuery) -> HaveResponse {
        let load = executing.slots.current
        return HaveResponse(
            number: request.number, sizes: request.keys.map { executing.records.bytes(of: $0) },
            running: UInt16(clamping: load.running), queued: UInt16(clamping: load.queued))
    }

    private func content(_ request: Peerbuild_Peer_V1_ContentRequest) async throws -> Peerbuild_Peer_V1_ContentResponse
    {
        let selections = request.selections.map(PeerMessage.selection)
        var response = Peerbuild_Peer_V1_ContentResponse()
        let chain = try PeerMessage.chain(request.chain) ?? .scratch
        let account = executing.disk.account(of: try PeerMessage.scope(request.scope), isLimited: false)
        do {
            let digest = try await DiskWrite.charging(account) {
                try await coordinator.contents.digest(ofLocal: chain, selections)
            }
            response.digest = Data(digest.bytes)
        } catch let error where error is SnapshotError || error is CorruptDataError || error is CancellationError {
            // This node lacks the snapshot, so the requester tries another holder.
            throw error
        } catch {
            response.error = "\(error)"
        }
        return response
    }

    private func lease(_ request: Peerbuild_Peer_V1_LeaseRequest) throws -> Peerbuild_Peer_V1_LeaseResponse {
        guard request.layers.count <= PeerMessage.layersMax else {
            throw PeerCallError.malformed("\(request.layers.count) layers")
        }
        let layers = executing.records.lease(
            layers: try request.layers.map(PeerMessage.digest), to: request.owner, releasing: request.releasedOwners)
        return .with { $0.layers = layers.map { Data($0.bytes) } }
    }

    /// Receives the digest that a peer wants to pull.
    private func requestedDigest(_ stream: any PeerStream) async throws -> Digest {
        let request = try await stream.receive(Peerbuild_Peer_V1_PullRequest.self, timeout: Self.pullRequestTimeout)
        return try PeerMessage.digest(request.digest)
    }

    private func layer(_ stream: any PeerStream) async throws {
        let id = try await requestedDigest(stream)
        guard stores.snapshots.contains(id) else { return stream.reset() }
        let counters = executing.counters
        try await LayerServer(of: stores.snapshots).serve(id, on: stream) {
            counters.add(\.layerBytesServed, UInt64($0))
        } onReadFailure: {
            _ = try? await executing.integrity.verify([id])
        }
    }

    /// Verifies content that a peer reports as corrupt, then acknowledges the report.
    private func corruption(
        _ request: Peerbuild_Peer_V1_PullRequest, from peer: PeerID
    ) async throws -> Google_Protobuf_Empty {
        try await executing.integrity.verifyReported(try PeerMessage.digest(request.digest), by: peer)
        return Google_Protobuf_Empty()
    }
}

/// Limits the log lines about failed calls to one per cause and minute.
private final class FailureLog: Sendable {
    enum Cause: Hashable, Sendable {
        /// It omits the service's name, so that a peer cannot flood the log with new names.
        case unknownService(PeerID)
        case failure(PeerService, PeerID)
    }

    let log = Mutex(RateLimitedLog<Cause>())
}
