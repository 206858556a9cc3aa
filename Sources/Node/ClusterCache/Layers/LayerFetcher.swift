package import Cluster
package import ClusterModel
package import ContentStore
internal import Foundation
internal import Gossip
package import Interfaces
package import Logging
package import OCI
internal import PathPatterns
package import Snapshots
package import Solver
internal import SwiftProtobuf
internal import Synchronization
internal import Telemetry
package import Transfer

/// Layers that cannot be had: nobody who is known to hold them answers with the right bytes.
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

/// Brings what this node lacks from the nodes that hold it, directly.
package struct LayerFetcher: Sendable {
    package let snapshots: SnapshotStore
    let blobs: ContentStore
    let dialer: any PeerDialer
    private(set) var counters: RuntimeCounters
    let leases: LeaseRenewal
    package let integrity: StoreIntegrity
    let logger: Logger
    let disk: GarbageCollector
    /// Whether the cache is evicted to make space for a pull.
    private var evicts = true
    package let reputation = PeerReputation()
    /// Whose turn it is on the links.
    var priority = StreamPriority.pull
    private let puller: LayerPuller

    package init(
        snapshots: SnapshotStore, blobs: ContentStore, dialer: any PeerDialer, counters: RuntimeCounters,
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

    /// For copies that no build waits for.
    ///
    /// They come behind all else on the links, do not count among what builds moved, and nothing goes from the disk for them.
    package var forReplication: LayerFetcher {
        var fetcher = self
        fetcher.priority = .prefetch
        fetcher.counters = RuntimeCounters()
        fetcher.evicts = false
        return fetcher
    }

    /// Makes a layer local and does not hold it; `hold` is for layers that are read afterwards.
    func fetch(_ layer: LayerDescriptor, from holders: [PeerID]) async throws {
        if evicts { await disk.reclaimSpace(for: layer.bytes) }
        try await reporting(layer.id) {
            try await puller.pull(
                layer.id, from: sources(of: layer.id, holders), observer: $0)
        }
    }

    /// What a layer holds, when it is not here.
    package func manifest(of layer: LayerDescriptor, from holders: [PeerID]) async throws -> LayerManifest {
        try await reporting(layer.id) {
            try await puller.manifest(
                of: layer.id, from: sources(of: layer.id, holders), observer: $0)
        }
    }

    /// Makes a part of a layer local, under the part's own name.
    package func pull(_ part: PartialLayer, from holders: [PeerID]) async throws {
        if evicts { await disk.reclaimSpace(for: part.manifest.contentBytes) }
        try await reporting(part.whole) {
            try await puller.pull(
                part, from: sources(of: part.whole, holders), observer: $0)
        }
    }

    /// Does work that packs the layers of trees as blobs: with room for it, and anew with more if it found the disk full.
    ///
    /// - Throws: `DamagedData` when a layer was damaged; otherwise what `work` throws.
    package func packing<Value: Sendable>(
        _ trees: [LayerChain], _ progress: @escaping OperationContext.Progress, _ work: () async throws -> Value
    ) async throws -> Value {
        // Those of registries have their blobs; packed, a layer has half its size as a rule.
        let layers = Dictionary(trees.flatMap(\.layers).map { ($0.id, $0) }) { first, _ in first }
        await disk.reclaimSpace(for: layers.values.filter { $0.blob == nil }.totalBytes / 2)
        return try await disk.retryingOnDiskFull(progress) { try await integrity.checking(work) }
    }

    /// Runs a pull, then tells the holders that sent wrong bytes, so that they have revoked what they built on the layer.
    private func reporting<T>(_ layer: Digest, _ pull: (PullObserver) async throws -> T) async throws -> T {
        let corrupt = Mutex<Set<PeerID>>([])
        var observer = observer(of: layer)
        observer.sentCorruptData = { [lied = observer.sentCorruptData] peer in
            lied(peer)
            corrupt.withLock { _ = $0.insert(PeerID(rawValue: peer)) }
        }
        let outcome: Result<T, any Error>
        do { outcome = .success(try await pull(observer)) } catch { outcome = .failure(error) }
        await integrity.report(layer, to: corrupt.withLock { $0 })
        do {
            return try outcome.get()
        } catch let error as PullFailure {
            try Task.checkCancellation()
            logger.debug("cannot pull a layer", metadata: ["layer": "\(layer)", "error": "\(error)"])
            throw LayersUnavailable(layer: layer, holdersTried: error.asked)
        }
    }

    private func sources(of layer: Digest, _ holders: [PeerID]) -> [LayerHolder] {
        let known = holders.filter { $0 != dialer.selfID && dialer.isLive($0) }
        // Nodes that are not known to hold it may do so all the same: a question costs one round trip.
        let others = dialer.livePeers.map(\.id).filter { !known.contains($0) }
        return reputation.sorted(known).map { holder(of: layer, $0, isKnown: true) }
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
            tally?.add(pulled: content, from: PeerID(rawValue: peer))
            counters.add(pulled: content, from: PeerID(rawValue: peer))
            if isPrefetch { counters.add(\.layerBytesPrefetched, UInt64(content)) }
        }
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

    /// Pulls a blob from any peer that has it, asking `first` before the others; false when none does.
    package func fetchBlob(_ blob: Descriptor, first: PeerID? = nil) async throws -> Bool {
        if blobs.contains(blob.digest) { return true }
        // Those that serve others first may not even have it: they are waited for when all others were asked.
        let peers = dialer.livePeers.map(\.id)
        var candidates = (peers.filter { $0 == first } + peers.filter { $0 != first }).map { (peer: $0, waitsIfBusy: false) }[...]
        while let (peer, waitsIfBusy) = candidates.popFirst() {
            try Task.checkCancellation()
            do {
                try await pull(blob, from: peer, waitsIfBusy: waitsIfBusy)
                return true
            } catch is CancellationError {
                throw CancellationError()
            } catch TransferError.busy {
                candidates.append((peer: peer, waitsIfBusy: true))
            } catch TransferError.blobMismatch {
                await integrity.report(blob.digest, to: [peer])
            } catch {
                continue
            }
        }
        return false
    }

    private func pull(_ blob: Descriptor, from peer: PeerID, waitsIfBusy: Bool) async throws {
        let pulled = ByteCount()
        try await dialer.withStream(.blob, to: peer) { stream in
            try await stream.send(Peerbuild_Peer_V1_PullRequest.with { $0.digest = Data(blob.digest.bytes) })
            try await self.blobs.pullBlob(blob.digest, from: stream, waitsIfBusy: waitsIfBusy) { pulled.add($0) }
        }
        counters.add(pulled: pulled.value, from: peer)
        TransferStats.current?.add(pulled: pulled.value, from: peer)
    }
}

/// Bytes that arrived, counted by the callbacks of a pull.
private final class ByteCount: Sendable {
    private let count = Mutex<Int64>(0)

    func add(_ bytes: Int64) { count.withLock { $0 += bytes } }
    var value: Int64 { count.withLock { $0 } }
}

/// Layers that are brought here and kept for as long as somebody builds on them.
extension LayerFetcher {
    /// A layer may be collected between its arrival and the moment it is held; more often than this it is not for long.
    private static let holdAttemptsMax = 3
    /// Share of a layer's bytes, in percent, above which all of it is pulled: the next step may read the rest, and a whole
    /// layer serves other nodes too.
    private static let partPercentMax: Int64 = 75

    /// Makes what is read of a tree local and holds it; returns the tree to read: the same, or one that has the selected
    /// parts only.
    ///
    /// - Throws: `LayersUnavailable`, `SnapshotError`, `CancellationError`.
    package func hold(_ reading: SnapshotSelection, in held: LayerPins) async throws -> LayerChain {
        let chain = reading.tree.chain
        if held.hold(chain.layers.map(\.id)) { return chain }
        return try await renewingLeases(on: reading.tree) {
            if let selections = reading.selections,
                let part = try await fetchPart(of: reading.tree, selections), held.hold(part.layers.map(\.id))
            {
                return part
            }
            for layer in chain.layers {
                var attempts = 0
                while !held.hold([layer.id]) {
                    guard attempts < Self.holdAttemptsMax else {
                        throw LayersUnavailable(layer: layer.id, holdersTried: attempts)
                    }
                    attempts += 1
                    try await fetch(layer, from: reading.tree.holders)
                }
            }
            return chain
        }
    }

    /// Fetches all layers of a chain and pins them.
    func hold(_ chain: LayerChain, from holders: [PeerID], in held: LayerPins) async throws {
        _ = try await hold(SnapshotSelection(tree: .init(chain: chain, holders: holders), selections: nil), in: held)
    }

    /// Pulls what `selections` read of a tree, layer by layer; nil when that is all of it, or cannot be told.
    private func fetchPart(of tree: Assignment.Input, _ selections: [ContentSelection]) async throws -> LayerChain? {
        var manifests: [LayerManifest] = []
        for layer in tree.chain.layers {
            manifests.append(
                snapshots.contains(layer.id)
                    ? try snapshots.manifest(of: layer.id) : try await manifest(of: layer, from: tree.holders))
        }
        // A path that is not there: the operation says so in its own words.
        guard let footprint = try? TreeFootprint(of: selections.map(ContentSelector.init), in: manifests) else {
            return nil
        }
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
                layers.append(LayerDescriptor(id: part.manifest.id, bytes: part.manifest.contentBytes))
            }
            TransferStats.current?.add(\.leftOut, part.leftOutBytes)
            counters.add(\.layerBytesLeftOut, UInt64(part.leftOutBytes))
        }
        return LayerChain(layers)
    }

    // MARK: Leases

    /// Runs a pull of several layers and keeps those that have not come yet from being collected where they are.
    private func renewingLeases<T: Sendable>(
        on tree: Assignment.Input, _ body: @escaping @Sendable () async throws -> T
    ) async throws -> T {
        try await withThrowingTaskGroup(of: T?.self) { group in
            group.addTask { try await body() }
            group.addTask {
                while true {
                    try await Task.sleep(for: leases.interval)
                    await renewLeases(on: tree)
                }
            }
            defer { group.cancelAll() }
            guard let value = try await group.next() ?? nil else { throw CancellationError() }
            return value
        }
    }

    private func renewLeases(on tree: Assignment.Input) async {
        await leases.renew(
            tree.chain.layers.map(\.id).filter { !snapshots.contains($0) }, at: tree.holders,
            owner: BuildScope.current?.build ?? "")
    }
}

extension ContentSelector {
    /// Clients allow wildcards on every copy; a plain path that does not exist is an error all the same.
    package init(_ selection: ContentSelection) {
        self.init(
            path: selection.path,
            allowsWildcard: selection.allowsWildcards && GoPattern.hasWildcards(selection.path),
            followsSymlinks: selection.followsSymlinks, includePatterns: selection.includePatterns,
            excludePatterns: selection.excludePatterns, requiredPaths: selection.requiredPaths)
    }
}

/// Which nodes have sent wrong bytes: they are asked last.
///
/// Until this node starts again: a disk that damages what it holds does so again.
package final class PeerReputation: Sendable {
    private let distrusted = Mutex<Set<PeerID>>([])

    func distrust(_ peer: PeerID) { distrusted.withLock { _ = $0.insert(peer) } }

    /// The peers that have sent wrong bytes.
    var distrustedPeers: Set<PeerID> { distrusted.withLock { $0 } }

    /// The peers in their order, demoted ones behind all others.
    func sorted(_ peers: [PeerID]) -> [PeerID] {
        let distrusted = distrusted.withLock { $0 }
        return peers.filter { !distrusted.contains($0) } + peers.filter(distrusted.contains)
    }
}
