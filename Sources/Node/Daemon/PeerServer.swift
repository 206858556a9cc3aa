internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import ContentStore
internal import Coordinator
internal import Dashboard
internal import Execution
internal import Foundation
internal import History
internal import Interfaces
internal import Logging
internal import OCI
internal import Scheduler
internal import Snapshots
internal import Solver
internal import SwiftProtobuf
internal import Tasks
internal import Telemetry

/// Serves the streams that peers open.
struct PeerServer: Sendable {
    /// Keys in one "have" question.
    static let keysMax = 1_024
    /// Longest time between the start of a pull's stream and the name of what is pulled, which a puller sends at once:
    /// meanwhile the stream is one of those that are served.
    static let pullRequestLimit = Duration.seconds(10)

    let cluster: ClusterShell
    let drains: DrainService
    let digests: CacheMapShell
    let keys: KeyShell
    let stalls: StallMonitor
    let snapshots: SnapshotStore
    let blobs: ContentStore
    let taker: ReplicaReceiver
    let executing: ExecutionParts
    let execution: ExecutionService
    let exports: PeerExportService
    let sessions: SessionServer
    let contents: ContentDigests
    let copies: ContextCopies
    let times: StepTimes
    let history: HistoryServer
    let live: LiveNode
    let doctor: Doctor
    let logger: Logger
    /// A call that is for a build names it, and finds the queue of spans here.
    private let scope: BuildScope
    private let calls = PeerCallLog()

    init(
        stores: NodeStores, peers: PeerParts, executing: ExecutionParts, coordinator: Coordinator, history: HistoryServer,
        live: LiveNode, drain: NodeDrain, doctor: Doctor, spans: SpanQueue?, logger: Logger
    ) {
        (cluster, digests, keys) = (peers.cluster, peers.digests, peers.keys)
        stalls = peers.stalls
        (snapshots, blobs) = (stores.snapshots, stores.blobs)
        drains = DrainService(cluster: peers.cluster, own: drain)
        taker = ReplicaReceiver(
            stores: stores, records: executing.records, fetcher: executing.fetcher, cluster: peers.cluster,
            digests: peers.digests)
        self.executing = executing
        execution = ExecutionService(
            executor: executing.executor, dialer: peers.cluster,
            clients: { [solver = coordinator.solver] asker in await solver.session(of: asker) })
        (exports, sessions, contents) = (executing.exports, coordinator.sessions, coordinator.contents)
        (copies, times) = (coordinator.copies, coordinator.times)
        self.history = history
        scope = BuildScope(build: "", spans: spans)
        self.live = live
        self.doctor = doctor
        self.logger = logger
    }

    func serve(_ name: String, from peer: PeerID, _ stream: any PeerStream) async {
        guard let service = PeerService(rawValue: name) else {
            calls.note(
                .unknownService(peer), logger, .warning, "a peer asks for an unknown service",
                ["service": "\(name)", "from": "\(peer)"])
            stream.reset()
            return
        }
        do {
            try await BuildScope.$current.withValue(scope) {
                try await drains.own.work.during(service) { try await serve(service, from: peer, stream) }
            }
        } catch {
            calls.note(
                .failure(service, peer), logger, .debug, "a call of a peer failed",
                ["service": "\(name)", "from": "\(cluster.name(of: peer))", "error": "\(error)"])
            stream.reset()
        }
    }

    private func serve(_ service: PeerService, from peer: PeerID, _ stream: any PeerStream) async throws {
        let use = service.readsBlobs ? blobs.use() : nil
        defer { use?.end() }
        switch service {
        case .have: try await have(stream)
        case .claim: try await executing.board.serve(stream, from: peer)
        case .offer: try await offer(stream)
        case .times: try await times.serve(stream)
        case .execute: try await execution.serve(stream)
        case .export, .attestedExport: try await exports.serve(stream)
        case .cachePush: try await CachePushService(exports).serve(stream)
        case .session: try await sessions.serve(stream)
        case .content: try await content(stream)
        case .lease: try await lease(stream)
        case .reunion: try await executing.reunion.serve(stream, from: peer)
        case .invalidations: try await executing.records.invalidations.serve(stream)
        case .copies: try await taker.serve(stream, from: peer)
        case .drain: try await drains.serve(stream)
        case .prefetch: try await prefetch(stream)
        case .layer: try await layer(stream)
        case .blob: try await blob(stream)
        case .corruption: try await corruption(stream, from: peer)
        case .image: try await executing.sharing.serve(stream)
        case .digests: try await digests.serve(stream)
        case .gossip: try await cluster.serveExchange(stream)
        case .echo: await stalls.serve(stream, from: peer)
        case .doctor: try await doctor.serve(stream, from: peer)
        case .keys: try await keys.serve(stream)
        case .mounts: try await executing.mounts.serve(stream, from: peer) { cluster.isDraining }
        case .history: try await history.serve(stream)
        case .live: try await live.serve(stream)
        case .directories: try await copies.serve(stream, from: peer)
        case .usage: try await UsageService(dialer: cluster, disk: executing.disk).serve(stream)
        }
    }

    private func have(_ stream: any PeerStream) async throws {
        let request = try await stream.receive(Peerbuild_Peer_V1_HaveRequest.self)
        guard request.keys.count <= Self.keysMax else { throw PeerCallError.malformed("\(request.keys.count) keys") }
        var response = Peerbuild_Peer_V1_HaveResponse()
        for bytes in request.keys {
            let leased = executing.records.lease(CacheKey(try PeerMessage.digest(bytes)), to: request.leaseOwner)
            response.records.append(leased.map { PeerMessage.record($0) } ?? Peerbuild_Peer_V1_Record())
        }
        try await stream.send(response)
        await stream.finish()
    }

    /// A question by datagram.
    func answer(_ request: HoldingQuery) -> HaveAnswer {
        let load = executing.slots.current
        return HaveAnswer(
            number: request.number, sizes: request.keys.map { executing.records.bytes(of: $0) },
            running: UInt16(clamping: load.running), queued: UInt16(clamping: load.queued))
    }

    private func offer(_ stream: any PeerStream) async throws {
        let request = try await stream.receive(Peerbuild_Peer_V1_OfferRequest.self)
        guard request.layers.count <= PeerMessage.layersMax * PeerMessage.outputsMax else {
            throw PeerCallError.malformed("\(request.layers.count) layers")
        }
        var missing: [LayerDescriptor] = []
        var holdsPrimary = request.primary > 0
        for (index, message) in request.layers.enumerated() {
            let layer = try PeerMessage.layer(message)
            guard !snapshots.contains(layer.id) else { continue }
            missing.append(layer)
            if index < Int(request.primary) { holdsPrimary = false }
        }
        let load = executing.executor.waiting.load(of: executing.slots)
        var answer = Peerbuild_Peer_V1_OfferResponse.with {
            $0.slots = UInt32(executing.slots.count)
            $0.running = UInt32(load.running)
            $0.queued = UInt32(load.queued)
            $0.draining = cluster.isDraining
            $0.missingBytes = missing.totalBytes
            $0.holdsPrimary = holdsPrimary
            $0.seeksSlots = executing.executor.waiting.seeksSlots
        }
        var step = SlotRequest(build: request.group, priority: BuildPriority(code: request.priority))
        if request.hasOutlook { step.outlook = PeerMessage.outlook(request.outlook) }
        if !request.group.isEmpty { answer.lendsSlot = await executing.slots.wouldLend(to: step) }
        if let outlook = step.outlook {
            answer.waitSeconds = await executing.executor.waiting.expectedWait(of: outlook, for: executing.slots)
        }
        try await stream.send(answer)
        await stream.finish()
    }

    private func content(_ stream: any PeerStream) async throws {
        let request = try await stream.receive(Peerbuild_Peer_V1_ContentRequest.self)
        let selections = request.selections.map(PeerMessage.selection)
        var response = Peerbuild_Peer_V1_ContentResponse()
        let chain = try PeerMessage.chain(request.chain) ?? .scratch
        do {
            response.digest = Data(
                try await executing.integrity.checking { try contents.digest(chain, selections) }.bytes)
        } catch let error where error is SnapshotError || error is DamagedData {
            // This node lacks the tree: the asker goes on to another holder.
            throw error
        } catch {
            response.error = "\(error)"
        }
        try await stream.send(response)
        await stream.finish()
    }

    private func prefetch(_ stream: any PeerStream) async throws {
        let message = try await stream.receive(Peerbuild_Peer_V1_Prefetch.self)
        executing.executor.prefetcher.add([try PeerMessage.prefetch(message)])
        await stream.finish()
    }

    private func lease(_ stream: any PeerStream) async throws {
        let request = try await stream.receive(Peerbuild_Peer_V1_LeaseRequest.self)
        guard request.layers.count <= PeerMessage.layersMax else {
            throw PeerCallError.malformed("\(request.layers.count) layers")
        }
        let layers = executing.records.lease(
            layers: try request.layers.map(PeerMessage.digest), to: request.owner, releasing: request.releasedOwners)
        try await stream.send(
            Peerbuild_Peer_V1_LeaseResponse.with {
                $0.leased = UInt32(layers.count)
                $0.layers = layers.map { Data($0.bytes) }
            })
        await stream.finish()
    }

    /// Of what is to be pulled.
    private func pulled(_ stream: any PeerStream) async throws -> Digest {
        let late = PeerCallError.malformed("no layer request within \(Self.pullRequestLimit)")
        let request = try await withTimeLimit(Self.pullRequestLimit, orThrow: late) {
            try await stream.receive(Peerbuild_Peer_V1_PullRequest.self)
        }
        return try PeerMessage.digest(request.digest)
    }

    private func layer(_ stream: any PeerStream) async throws {
        let id = try await pulled(stream)
        guard snapshots.contains(id) else {
            stream.reset()
            return
        }
        let counters = executing.counters
        try await LayerServer(of: snapshots).serve(id, on: stream) {
            counters.add(\.layerBytesServed, UInt64($0))
        } onReadFailure: {
            _ = try? await executing.integrity.verify([id])
        }
    }

    /// Verifies what a peer says it received wrong bytes of, then acknowledges.
    private func corruption(_ stream: any PeerStream, from peer: PeerID) async throws {
        try await executing.integrity.verifyReported(try await pulled(stream), by: peer)
        try await stream.send(Peerbuild_Peer_V1_PullRequest())
        await stream.finish()
    }

    private func blob(_ stream: any PeerStream) async throws {
        let digest = try await pulled(stream)
        guard blobs.contains(digest) else {
            stream.reset()
            return
        }
        executing.counters.add(\.layerBytesServed, UInt64(try blobs.size(of: digest)))
        try await blobs.serveBlob(digest, on: stream)
    }
}

extension PeerService {
    /// Whether it may come back to blobs that it has seen: these are not collected meanwhile.
    fileprivate var readsBlobs: Bool {
        switch self {
        case .execute, .export, .attestedExport, .cachePush, .image, .blob: true
        default: false
        }
    }
}
