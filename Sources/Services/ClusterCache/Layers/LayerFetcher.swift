package import Cluster
package import ClusterModel
internal import ContentStore
internal import Foundation
internal import Gossip
package import Interfaces
internal import LayerTransfer
package import Logging
package import OCI
package import Snapshots
package import Solver
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks
internal import Telemetry
package import Transfer

/// No node could deliver an intact replica of a layer.
package struct LayersUnavailable: Error, CustomStringConvertible {
    package var layer: Digest
    var holdersTried: Int

    package init(layer: Digest, holdersTried: Int) {
        self.layer = layer
        self.holdersTried = holdersTried
    }

    package var description: String {
        "no node could send layer \(layer) (tried \(holdersTried)); its step must run again"
    }
}

/// Fetches missing layers directly from the nodes that hold them.
package struct LayerFetcher: Sendable {
    /// The most nodes that are asked for a layer, one after another, without being known to hold it.
    ///
    /// If none has it, the solver looks the result up again, and the cache map leads to any other holder.
    private static let unknownHoldersMax = 8

    package let snapshots: SnapshotStore
    package private(set) var blobs: BlobFetcher
    let dialer: any PeerDialer
    private(set) var counters: RuntimeCounters
    let leases: LeaseRenewal
    package let integrity: StoreIntegrity
    let logger: Logger
    let disk: GarbageCollector
    /// Whether the cache is evicted to make space for a pull.
    private var evicts = true
    package let linkRates = LinkRates()
    /// The priority of its streams on peer links.
    var priority = StreamPriority.pull
    private let puller: LayerPuller

    private var reputation: PeerReputation { blobs.reputation }
    /// The source of the layers that no peer sends.
    package var bucket: (any CacheBucket)? { blobs.bucket }

    package init(
        snapshots: SnapshotStore, blobs: BlobFetcher, dialer: any PeerDialer, counters: RuntimeCounters,
        leases: LeaseRenewal, integrity: StoreIntegrity, disk: GarbageCollector, logger: Logger
    ) {
        self.snapshots = snapshots
        self.blobs = blobs
        self.dialer = dialer
        self.counters = counters
        self.leases = leases
        self.integrity = integrity
        self.disk = disk
        self.logger = logger
        puller = LayerPuller(into: snapshots)
    }

    /// A fetcher for replicas that no build is waiting for.
    ///
    /// Its transfers have the lowest priority, do not count toward the builds' transfer statistics, and evict nothing.
    package var forReplication: LayerFetcher {
        var fetcher = self
        fetcher.priority = .prefetch
        fetcher.counters = RuntimeCounters()
        fetcher.blobs.counters = fetcher.counters
        fetcher.evicts = false
        return fetcher
    }

    /// Runs the work of a cache scope: it is charged to the scope's share of the disk, and its blobs are kept meanwhile.
    package func charging<Value>(_ scope: CacheScope, _ work: () async throws -> Value) async rethrows -> Value {
        try await blobs.content.charging(disk.account(of: scope), work)
    }

    /// Fetches a layer without pinning it; use `hold` for layers that are read afterwards.
    func fetch(_ layer: LayerDescriptor, from holders: [Holder]) async throws {
        // It counts only once it is stored, because concurrent steps share one pull.
        try DiskWrite.requireRoom(for: layer.bytes)
        if evicts { await disk.reclaimSpace(for: layer.bytes) }
        try await preferringPeers(layer.id, among: holders) {
            try await pull(layer, from: holders)
        } otherwise: {
            try await download(layer.id, part: nil, from: $0)
        }
    }

    private func pull(_ layer: LayerDescriptor, from holders: [Holder]) async throws {
        let received = Mutex<[PeerID: Int64]>([:])
        let start = ContinuousClock.now
        try await pulling(layer.id, from: holders) { sources, observer in
            var counting = observer
            counting.received = { peer, content, wire in
                observer.received(peer, content, wire)
                received.withLock { $0[PeerID(rawValue: peer), default: 0] += content }
            }
            try await puller.pull(layer.id, from: sources, observer: counting, chargedTo: .current)
        }
        // A transfer of lower priority gets only what other streams leave.
        guard priority == .pull else { return }
        linkRates.record(received.withLock { $0 }, ofBytes: layer.bytes, seconds: start.duration(to: .now).inSeconds)
    }

    /// Fetches the manifest of a layer that is not stored here.
    package func manifest(of layer: LayerDescriptor, from holders: [Holder]) async throws -> LayerManifest {
        try await preferringPeers(layer.id, among: holders) {
            try await pulling(layer.id, from: holders) {
                try await puller.manifest(of: layer.id, from: $0, observer: $1)
            }
        } otherwise: {
            try await $0.manifest(of: layer.id)
        }
    }

    /// Fetches part of a layer, and stores it under the part's own digest.
    package func pull(_ part: PartialLayer, from holders: [Holder]) async throws {
        try DiskWrite.requireRoom(for: part.manifest.dataBytes)
        if evicts { await disk.reclaimSpace(for: part.manifest.dataBytes) }
        try await preferringPeers(part.whole, among: holders) {
            try await pulling(part.whole, from: holders) {
                try await puller.pull(part, from: $0, observer: $1, chargedTo: .current)
            }
        } otherwise: {
            try await download(part.whole, part: part.manifest, from: $0)
        }
    }

    /// Gets something of a layer from peers, or from the bucket if they fail or it is the only known holder.
    private func preferringPeers<Value>(
        _ layer: Digest, among holders: [Holder], _ pull: () async throws -> Value,
        otherwise download: (any CacheBucket) async throws -> Value
    ) async throws -> Value {
        guard let bucket else { return try await pull() }
        guard isOnlyInBucket(holders) else {
            do { return try await pull() } catch is LayersUnavailable { return try await download(bucket) }
        }
        if await bucket.lookUp([.init(.layer, layer)]).items.isEmpty { await bucket.catchUp() }
        do { return try await download(bucket) } catch is LayersUnavailable { return try await pull() }
    }

    /// Whether the bucket is among a result's holders, and no live peer is.
    package func isOnlyInBucket(_ holders: [Holder]) -> Bool {
        holders.contains(.bucket) && !holders.nodes.contains { dialer.livePeer($0) != nil }
    }

    private func download(_ layer: Digest, part: LayerManifest?, from bucket: any CacheBucket) async throws {
        let id = part?.id ?? layer
        try await bucket.fetch(layer, part: part, observer: observer(of: layer)) { peer in
            try await pulling(id, from: [.node(peer)]) {
                try await puller.pull(id, from: $0.filter(\.isKnown), observer: $1, chargedTo: .current)
            }
        }
    }

    /// Runs work that packs layers as blobs.
    ///
    /// It frees disk space first, and retries if the disk is still full.
    ///
    /// - Throws: `CorruptDataError` if a layer was corrupt; otherwise the error of `work`.
    package func packing<Value: Sendable>(
        _ trees: [LayerChain], _ progress: @escaping OperationContext.Progress, _ work: () async throws -> Value
    ) async throws -> Value {
        // Layers from registries already have blobs. A packed layer is usually about half its size.
        let layers = Dictionary(trees.flatMap(\.layers).map { ($0.id, $0) }) { first, _ in first }
        let bytes = layers.values.filter { $0.blob == nil }.totalBytes / 2
        try await WaitNotice.during("waiting for disk space on \(dialer.name(of: dialer.selfID))", progress) { _ in
            await disk.reclaimSpace(for: bytes)
        }
        return try await disk.retryingOnDiskFull(progress) { try await integrity.checking(work) }
    }

    /// Runs a pull, then reports corrupt data to the holders that sent it, so that they revoke the results built on it.
    private func pulling<T>(
        _ layer: Digest, from holders: [Holder], _ pull: ([LayerHolder], PullObserver) async throws -> T
    ) async throws -> T {
        let corrupt = Mutex<Set<PeerID>>([])
        var observer = observer(of: layer)
        observer.sentCorruptData = { [lied = observer.sentCorruptData] peer in
            lied(peer)
            corrupt.withLock { _ = $0.insert(PeerID(rawValue: peer)) }
        }
        let outcome: Result<T, any Error>
        let sources = sources(of: layer, holders)
        do { outcome = .success(try await pull(sources, observer)) } catch { outcome = .failure(error) }
        await integrity.report(layer, to: corrupt.withLock { $0 })
        do {
            return try outcome.get()
        } catch let error as PullFailure {
            try Task.checkCancellation()
            logger.debug("cannot pull a layer", metadata: ["layer": "\(layer)", "error": "\(error)"])
            throw LayersUnavailable(layer: layer, holdersTried: error.holdersTried)
        }
    }

    private func sources(of layer: Digest, _ holders: [Holder]) -> [LayerHolder] {
        let known = holders.nodes.filter { $0 != dialer.selfID && dialer.isLive($0) }
        let unknown = dialer.nearestFirst(dialer.livePeers.map(\.id).filter { !known.contains($0) })
        var others = Array(unknown.prefix(Self.unknownHoldersMax))
        // A pull draws on all known holders at once, so those in other zones are held back as a fallback.
        let (near, far) = dialer.byZone(known)
        let isNear = !reputation.distrustedPeers.isSuperset(of: near)
        if isNear { others = far + others }
        return reputation.sorted(isNear ? near : known).map { holder(of: layer, $0, isKnown: true) }
            + reputation.sorted(others).map { holder(of: layer, $0, isKnown: false) }
    }

    private func holder(of layer: Digest, _ peer: PeerID, isKnown: Bool) -> LayerHolder {
        let (dialer, priority) = (dialer, priority)
        return LayerHolder(id: peer.rawValue, isKnown: isKnown) {
            let stream = try await dialer.open(.layer, to: peer, priority: priority)
            do {
                try await stream.send(Peerbuild_Peer_V1_PullRequest.with { $0.digest = Data(layer.bytes) })
            } catch {
                stream.reset()
                throw error
            }
            return stream
        }
    }

    private func observer(of layer: Digest) -> PullObserver {
        let (counters, dialer, logger, reputation) = (counters, dialer, logger, reputation)
        let (tally, isPrefetch) = (TransferStats.current, priority == .prefetch)
        var observer = PullObserver()
        observer.received = { peer, content, _ in
            tally?.add(pulled: content, from: .node(PeerID(rawValue: peer)))
            counters.add(pulled: content, from: PeerID(rawValue: peer))
            if isPrefetch { counters.add(\.layerBytesPrefetched, UInt64(content)) }
        }
        observer.downloaded = { tally?.add(pulled: $0, from: .bucket) }
        observer.deduplicated = { bytes in
            tally?.add(\.deduplicated, bytes)
            counters.add(\.layerBytesDeduplicated, UInt64(bytes))
        }
        observer.resumed = { bytes in
            tally?.add(\.resumed, bytes)
            counters.add(\.layerBytesResumed, UInt64(bytes))
        }
        observer.sentCorruptData = { peer in
            reputation.distrust(PeerID(rawValue: peer))
            logger.warning(
                "a node sent a corrupt layer and is tried last from now on",
                metadata: ["layer": "\(layer)", "node": "\(dialer.name(of: PeerID(rawValue: peer)))"])
        }
        observer.failed = { peer, reason in
            logger.debug(
                "a layer transfer was incomplete",
                metadata: [
                    "layer": "\(layer)", "node": "\(dialer.name(of: PeerID(rawValue: peer)))", "error": "\(reason)",
                ])
        }
        return observer
    }
}

/// Fetching layers and pinning them while work uses them.
extension LayerFetcher {
    /// The maximum number of fetches of one layer, which garbage collection may evict between its arrival and its
    /// pinning.
    private static let holdAttemptsMax = 3
    /// The percentage of a layer above which all of it is pulled.
    ///
    /// The next step may read the rest, and only a whole layer can be served to other nodes.
    private static let partPercentMax: Int64 = 75
    /// Consecutive layers up to this size are pulled together, because their time is spent on round trips.
    ///
    /// Larger ones are pulled in order, so that each can reuse the chunks of those below it.
    private static let smallLayerBytesMax: Int64 = 256 << 10
    private static let smallLayersMax = 32

    /// Fetches and pins the selected content of a snapshot.
    ///
    /// Returns the chain to read: the original one, or one with only the selected parts.
    ///
    /// - Throws: `LayersUnavailable`, `SnapshotError`, `CancellationError`.
    package func hold(_ reading: SnapshotSelection, in held: LayerPins) async throws -> LayerChain {
        let chain = reading.tree.chain
        if held.hold(chain.layers.map(\.id)) { return chain }
        // The child task is cancelled and awaited at the end of this scope.
        async let _: Void = renewLeases(on: reading.tree)
        if let selections = reading.selections, let part = try await fetchPart(of: reading.tree, selections),
            held.hold(part.layers.map(\.id))
        {
            return part
        }
        var rest = chain.layers[...]
        while !rest.isEmpty {
            let small = rest.prefix(Self.smallLayersMax).prefix { $0.bytes <= Self.smallLayerBytesMax }
            let batch = rest.prefix(max(1, small.count))
            rest = rest.dropFirst(batch.count)
            // A failed pull does not cancel the others, which may be reporting corrupt data to its holder.
            let failures = await batch.concurrentMap { layer -> (any Error)? in
                do { try await self.hold(layer, from: reading.tree.holders, in: held) } catch { return error }
                return nil
            }
            for case let failure? in failures { throw failure }
        }
        return chain
    }

    private func hold(_ layer: LayerDescriptor, from holders: [Holder], in held: LayerPins) async throws {
        var attempts = 0
        while !held.hold([layer.id]) {
            guard attempts < Self.holdAttemptsMax else {
                throw LayersUnavailable(layer: layer.id, holdersTried: attempts)
            }
            attempts += 1
            try await fetch(layer, from: holders)
        }
    }

    /// Fetches all layers of a chain and pins them.
    package func hold(_ chain: LayerChain, from holders: [Holder], in held: LayerPins) async throws {
        _ = try await hold(SnapshotSelection(tree: .init(chain: chain, holders: holders), selections: nil), in: held)
    }

    /// Returns the manifests of a snapshot, lowest first, without fetching any file.
    package func manifests(of tree: Assignment.Input) async throws -> [LayerManifest] {
        try await tree.chain.layers.concurrentMap(limit: isOnlyInBucket(tree.holders) ? Self.smallLayersMax : 1) {
            layer in
            snapshots.contains(layer.id)
                ? try snapshots.manifest(of: layer.id) : try await manifest(of: layer, from: tree.holders)
        }
    }

    /// Pulls the content that `selections` read, layer by layer; returns nil if that cannot be determined.
    private func fetchPart(of tree: Assignment.Input, _ selections: [ContentSelection]) async throws -> LayerChain? {
        let manifests = try await manifests(of: tree)
        // For a missing path, fetch everything and let the operation report its own error.
        let footprint = try await Computation.run {
            try? TreeFootprint(of: selections, in: manifests)
        }
        guard let footprint else { return nil }
        var layers: [LayerDescriptor] = []
        for (layer, manifest) in zip(tree.chain.layers, manifests) {
            if snapshots.contains(layer.id) {
                layers.append(layer)
                continue
            }
            let part = try PartialLayer(of: manifest, footprint)
            if part.manifest.contentBytes * 100 > manifest.contentBytes * Self.partPercentMax
                || part.manifest.entries.count == manifest.entries.count
            {
                try await fetch(layer, from: tree.holders)
                layers.append(layer)
                continue
            }
            if !part.manifest.entries.isEmpty {
                try await pull(part, from: tree.holders)
                layers.append(LayerDescriptor(id: part.manifest.id, bytes: part.manifest.dataBytes))
            }
            TransferStats.current?.add(\.leftOut, part.leftOutBytes)
            counters.add(\.layerBytesLeftOut, UInt64(part.leftOutBytes))
        }
        return LayerChain(layers)
    }

    /// Renews the leases on the layers that have not arrived yet, until the task is cancelled.
    private func renewLeases(on tree: Assignment.Input) async {
        while (try? await Task.sleep(for: leases.interval)) != nil {
            await leases.renew(
                tree.chain.layers.map(\.id).filter { !snapshots.contains($0) }, at: tree.holders.nodes,
                owner: BuildTraceContext.current?.build ?? "")
        }
    }
}

/// Tracks the nodes that have sent corrupt data, which are tried last.
///
/// They stay distrusted until this node restarts, because a disk that has corrupted data is likely to do so again.
package final class PeerReputation: Sendable {
    private let distrusted = Mutex<Set<PeerID>>([])

    func distrust(_ peer: PeerID) { distrusted.withLock { _ = $0.insert(peer) } }

    /// The peers that have sent corrupt data.
    var distrustedPeers: Set<PeerID> { distrusted.withLock { $0 } }

    /// Returns the peers in their given order, with distrusted ones last.
    func sorted(_ peers: [PeerID]) -> [PeerID] {
        let distrusted = distrusted.withLock { $0 }
        return peers.filter { !distrusted.contains($0) } + peers.filter(distrusted.contains)
    }
}
