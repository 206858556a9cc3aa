package import Cluster
package import ClusterCache
package import ClusterModel
internal import Files
internal import Foundation
internal import Gossip
internal import Interfaces
package import Logging
internal import OCI
package import Snapshots
internal import Solver
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks
internal import Telemetry
internal import Transfer

extension PeerService {
    /// Finds and replicates build contexts.
    package static let directories = Self("directories")
}

/// Replicates build contexts to other nodes, so that after a failover the client sends only what has changed.
///
/// Replicas are an optimisation. Without one, the client sends the whole directory. The node that rendezvous hashing
/// selects for a source also knows which layer its last sync gave, and at which node.
package final class ContextReplicator: NodeComponent {
    /// The most replicas that a node tracks; the least recently offered one is dropped first.
    static let entriesMax = 512
    /// The most sources whose last sync a node knows; the oldest is dropped first.
    static let syncsMax = 4_096
    /// A larger context is not replicated, because that would cost more than it is likely to save.
    static let replicaBytesMax: Int64 = 4 << 30
    /// A replica may use at most the free disk space divided by this.
    static let freeSpaceDivisor: Int64 = 10
    /// The most concurrent replica pulls; further offers are declined.
    static let pullsMax = 4
    /// Short, because the client can send the files instead.
    static let responseTimeout = Duration.seconds(1)
    /// The timeout for fetching a replica; the client then sends the files.
    static let restoreTimeout = Duration.seconds(60)
    /// A shorter build needs no replica, and an earlier failover can quickly resend its files.
    static let replicationDelay = Duration.seconds(5)
    /// The most peers that are asked for an earlier checkout.
    static let checkoutPeersMax = 32
    /// The pull of a checkout gets this time plus that of its bytes at `checkoutRateMin`; a client may well be faster.
    static let checkoutTimeout = Duration.seconds(3)
    /// In bytes per second.
    static let checkoutRateMin: Int64 = 50 << 20

    private typealias Sync = (layer: LayerDescriptor, holder: PeerID)

    private struct State {
        var entries: BoundedCache<Digest, LayerDescriptor> = BoundedCache(capacity: ContextReplicator.entriesMax)
        var syncs: BoundedCache<Digest, Sync> = BoundedCache(capacity: ContextReplicator.syncsMax)
        var pulls = 0
    }

    private let dialer: any PeerDialer
    private let snapshots: SnapshotStore
    private let fetcher: LayerFetcher
    private let jobs: TaskRegistry
    private let logger: Logger
    private let state = Mutex(State())

    package init(
        dialer: any PeerDialer, snapshots: SnapshotStore, fetcher: LayerFetcher, jobs: TaskRegistry, logger: Logger
    ) {
        self.dialer = dialer
        self.snapshots = snapshots
        self.fetcher = fetcher
        self.jobs = jobs
        self.logger = logger
    }

    // MARK: Coordinator side

    /// Replicates a context in the background, if the client is still connected after `replicationDelay`.
    func replicate(
        _ layer: LayerDescriptor, of directory: Digest, in scope: CacheScope, while session: any ClientSession
    ) {
        guard layer.bytes <= Self.replicaBytesMax else { return }
        jobs.start(for: .current) { [self] in
            let hasLeft: Bool? = try? await withTimeout(Self.replicationDelay) {
                await session.waitUntilClosed()
                return true
            }
            if hasLeft == nil, !Task.isCancelled { await replicate(layer, of: directory, in: scope) }
        }
    }

    /// Asks another node to pull a replica of a context now.
    func replicate(_ layer: LayerDescriptor, of directory: Digest, in scope: CacheScope = .root) async {
        let placement = dialer.replicaPlacement(among: dialer.peersPreferringService)
        guard let replicaNode = placement.targets(for: directory, apartFrom: [dialer.selfID]).first else { return }
        do {
            _ = try await call(replicaNode, about: directory, offering: layer, in: scope)
        } catch {
            logger.debug(
                "cannot replicate a build context",
                metadata: ["node": "\(dialer.name(of: replicaNode))", "error": "\(error)"])
        }
    }

    /// Fetches the replica of a directory, if some node has one, and pins it.
    ///
    /// `progress` shows the wait. Returns the replica's layer, or nil.
    @discardableResult
    func restore(
        _ directory: Digest, held: LayerPins, _ progress: @escaping OperationContext.Progress
    ) async -> Digest? {
        guard let (layer, holder) = await find(directory) else { return nil }
        let reason = "fetching the build context from its replica on \(dialer.name(of: holder))"
        do {
            try await WaitNotice.during(reason, progress) { _ in
                try await fetch(layer, from: holder, in: held, timeout: Self.restoreTimeout)
            }
            return layer.id
        } catch {
            // The client will send everything.
            logger.debug("cannot fetch the replica of a build context", metadata: ["error": "\(error)"])
            return nil
        }
    }

    /// Pins the layer that this node last kept under a name, or else pulls a peer's; nil if there is none.
    ///
    /// Without `pullBytesMax`, no peer is asked.
    func checkout(_ name: Digest, pullBytesMax: Int64?, held: LayerPins) async -> Digest? {
        if let own = replica(of: name), held.hold([own.id]) { return own.id }
        guard let pullBytesMax else { return nil }
        let asked = RendezvousHash.first(Self.checkoutPeersMax, of: dialer.livePeerIDs, for: name)
        guard let (layer, holder) = await find(name, at: asked, bytesMax: min(pullBytesMax, Self.replicaBytesMax))
        else { return nil }
        do {
            let timeout = Self.checkoutTimeout + .seconds(max(0, layer.bytes) / Self.checkoutRateMin)
            try await fetch(layer, from: holder, in: held, timeout: timeout)
            return layer.id
        } catch {
            // The client will send everything.
            logger.debug("cannot fetch an earlier checkout", metadata: ["error": "\(error)"])
            return nil
        }
    }

    private func fetch(
        _ layer: LayerDescriptor, from holder: PeerID, in held: LayerPins, timeout: Duration
    ) async throws {
        try await withTimeout(timeout, orThrow: PeerCallError.timedOut(.layer, holder)) { [fetcher] in
            try await fetcher.hold(LayerChain([layer]), from: [.node(holder)], in: held)
        }
    }

    private func find(_ directory: Digest) async -> (LayerDescriptor, holder: PeerID)? {
        if let own = replica(of: directory) { return (own, dialer.selfID) }
        // Nodes may have started or stopped draining since.
        let candidates = Set([dialer.peersInService, dialer.livePeerIDs]).flatMap {
            dialer.replicaPlacement(among: $0).likelyHolders(of: directory)
        }
        return await find(directory, at: Set(candidates).sorted(), bytesMax: Self.replicaBytesMax)
    }

    private func find(
        _ directory: Digest, at candidates: [PeerID], bytesMax: Int64
    ) async -> (LayerDescriptor, holder: PeerID)? {
        await candidates.filter { $0 != dialer.selfID }.firstResult(limit: candidates.count) { [self] peer in
            guard let layer = try? await call(peer, about: directory), layer.bytes <= bytesMax else { return nil }
            return (layer, peer)
        }
    }

    /// Offers a replica to the peer, or without `offering` returns the replica that the peer has.
    private func call(
        _ peer: PeerID, about directory: Digest, offering layer: LayerDescriptor? = nil, in scope: CacheScope = .root
    ) async throws -> LayerDescriptor? {
        let request = Peerbuild_Peer_V1_ContextRequest.with {
            $0.directory = Data(directory.bytes)
            if let layer {
                $0.replicate = PeerMessage.layer(layer)
                $0.scope = scope.path
            }
        }
        let response = try await send(request, to: peer)
        return response.hasReplica ? try PeerMessage.layer(response.replica) : nil
    }

    private func send(
        _ request: Peerbuild_Peer_V1_ContextRequest, to peer: PeerID
    ) async throws -> Peerbuild_Peer_V1_ContextResponse {
        try await dialer.whileResponsive(peer) { [dialer] in
            try await dialer.call(.directories, at: peer, request, timeout: Self.responseTimeout)
        }
    }

    // MARK: The last sync of a source

    /// Returns the manifest of the source's last sync at any node; nil if it is unknown.
    func lastSync(of source: Digest) async -> LayerManifest? {
        guard let (layer, holder) = try? await exchangeSync(nil, of: source) else { return nil }
        if snapshots.contains(layer.id) || holder == dialer.selfID {
            return try? await BlockingThread.runPooled { [snapshots] in try snapshots.manifest(of: layer.id) }
        }
        return try? await withTimeout(Self.checkoutTimeout) { [fetcher] in
            try await fetcher.manifest(of: layer, from: [.node(holder)])
        }
    }

    /// Reports a sync in the background, and then calls `done`.
    func recordSync(_ layer: LayerDescriptor, of source: Digest, done: @escaping @Sendable () -> Void) {
        guard owner(of: source) != dialer.selfID else {
            record((layer, dialer.selfID), of: source)
            return done()
        }
        jobs.start(for: .current) { [self] in
            _ = try? await exchangeSync(layer, of: source)
            done()
        }
    }

    private func owner(of source: Digest) -> PeerID {
        RendezvousHash.owner(of: source, among: [dialer.selfID] + dialer.livePeerIDs) ?? dialer.selfID
    }

    /// Asks the source's owner for the last sync, and tells it of a new one, if any.
    private func exchangeSync(_ layer: LayerDescriptor?, of source: Digest) async throws -> Sync? {
        let owner = owner(of: source)
        guard owner != dialer.selfID else {
            if let layer { record((layer, owner), of: source) }
            return state.withLock { $0.syncs[source] }
        }
        let request = Peerbuild_Peer_V1_ContextRequest.with {
            $0.directory = Data(source.bytes)
            if let layer { $0.synced = PeerMessage.layer(layer) }
        }
        let response = try await send(request, to: owner)
        return response.hasSynced ? (try PeerMessage.layer(response.synced), PeerID(rawValue: response.holder)) : nil
    }

    private func record(_ sync: Sync, of source: Digest) { state.withLock { $0.syncs[source] = sync } }

    // MARK: Replica side

    /// This node's replica of a directory, if it has one.
    func replica(of directory: Digest) -> LayerDescriptor? {
        state.withLock { $0.entries[directory] }.flatMap { snapshots.contains($0.id) ? $0 : nil }
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(.directories) { try await self.serve($0, from: $1) }
    }

    /// Responds with this node's replica and the last sync, and pulls the replica that the peer offers, if any.
    package func serve(_ stream: any PeerStream, from peer: PeerID) async throws {
        let request = try await stream.receive(Peerbuild_Peer_V1_ContextRequest.self)
        let directory = try PeerMessage.digest(request.directory)
        var response = Peerbuild_Peer_V1_ContextResponse()
        if let layer = replica(of: directory) { response.replica = PeerMessage.layer(layer) }
        if request.hasSynced { record((try PeerMessage.layer(request.synced), peer), of: directory) }
        if let sync = state.withLock({ $0.syncs[directory] }) {
            response.synced = PeerMessage.layer(sync.layer)
            response.holder = sync.holder.rawValue
        }
        // The coordinator does not wait for the pull.
        try await stream.send(response)
        await stream.finish()
        guard request.hasReplicate else { return }
        let layer = try PeerMessage.layer(request.replicate)
        guard layer.bytes <= Self.replicaBytesMax else {
            throw PeerCallError.malformed("a context replica of \(layer.bytes) bytes")
        }
        try await fetcher.charging(PeerMessage.scope(request.scope)) { try await pull(layer, from: peer) }
        keep(layer, of: directory)
    }

    private func pull(_ layer: LayerDescriptor, from coordinator: PeerID) async throws {
        let bytesAllowed = FileSystem.freeBytes(at: snapshots.root).map { Int64(clamping: $0) / Self.freeSpaceDivisor }
        guard snapshots.contains(layer.id) || layer.bytes <= bytesAllowed ?? .max else {
            throw VertexFailure("not enough disk space for a context replica of \(layer.bytes) bytes")
        }
        let hasCapacity = state.withLock { state in
            guard state.pulls < Self.pullsMax else { return false }
            state.pulls += 1
            return true
        }
        guard hasCapacity else { throw VertexFailure("\(Self.pullsMax) other context replicas are being pulled") }
        defer { state.withLock { $0.pulls -= 1 } }
        let held = LayerPins(snapshots)
        defer { held.release() }
        try await fetcher.forReplication.hold(LayerChain([layer]), from: [.node(coordinator)], in: held)
    }

    /// Makes a layer of this node the answer to queries for a directory.
    func keep(_ layer: LayerDescriptor, of directory: Digest) { state.withLock { $0.entries[directory] = layer } }
}
