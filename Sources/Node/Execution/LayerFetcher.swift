package import ClusterModel
internal import ContentStore
internal import Foundation
internal import Gossip
internal import Logging
package import OCI
internal import Cluster
package import Interfaces
internal import Snapshots
internal import SwiftProtobuf
internal import Synchronization
internal import Transfer

/// Layers that cannot be had: nobody who is known to hold them answers with the right bytes.
package struct LayersUnavailable: Error, CustomStringConvertible {
    var layer: Digest
    var asked: Int

    package init(layer: Digest, asked: Int) {
        self.layer = layer
        self.asked = asked
    }

    package var description: String {
        "no node could send layer \(layer) (asked \(asked)); its step has to run again"
    }
}

/// Brings what this node lacks from the nodes that hold it, directly.
package struct LayerFetcher: Sendable {
    let snapshots: SnapshotStore
    let blobs: ContentStore
    let dialer: any PeerDialer
    private(set) var counters: RuntimeCounters
    let leases: LeaseRenewal
    let integrity: StoreIntegrity
    let logger: Logger
    /// Nil where nothing watches the disk.
    private var disk: GarbageCollector?
    let standing = PeerReputation()
    /// Whose turn it is on the links.
    var priority = StreamPriority.pull
    private let puller: LayerPuller

    init(
        snapshots: SnapshotStore, blobs: ContentStore, dialer: any PeerDialer, counters: RuntimeCounters,
        leases: LeaseRenewal, integrity: StoreIntegrity, disk: GarbageCollector? = nil, logger: Logger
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
    package var forCopies: LayerFetcher {
        var fetcher = self
        fetcher.priority = .prefetch
        fetcher.counters = RuntimeCounters()
        fetcher.disk = nil
        return fetcher
    }

    /// Makes a layer local and does not hold it; `hold` is for layers that are read afterwards.
    func fetch(_ layer: LayerDescriptor, from holders: [PeerID]) async throws {
        await disk?.makeRoom(for: layer.bytes)
        try await reporting(layer.id) {
            try await puller.pull(
                layer.id, from: sources(of: layer.id, holders), observer: $0)
        }
    }

    /// What a layer holds, when it is not here.
    func manifest(of layer: LayerDescriptor, from holders: [PeerID]) async throws -> LayerManifest {
        try await reporting(layer.id) {
            try await puller.manifest(
                of: layer.id, from: sources(of: layer.id, holders), observer: $0)
        }
    }

    /// Makes a part of a layer local, under the part's own name.
    func pull(_ part: LayerPart, from holders: [PeerID]) async throws {
        await disk?.makeRoom(for: part.manifest.contentBytes)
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
        guard let disk else { return try await integrity.checking(work) }
        // Those of registries have their blobs; packed, a layer has half its size as a rule.
        let layers = Dictionary(trees.flatMap(\.layers).map { ($0.id, $0) }) { first, _ in first }
        await disk.makeRoom(for: layers.values.filter { $0.blob == nil }.totalBytes / 2)
        return try await disk.makingRoom(progress) { try await integrity.checking(work) }
    }

    /// Runs a pull, then tells the holders that sent wrong bytes, so that they have revoked what they built on the layer.
    private func reporting<T>(_ layer: Digest, _ pull: (PullObserver) async throws -> T) async throws -> T {
        let corrupt = Mutex<Set<PeerID>>([])
        var observer = observer(of: layer)
        observer.lied = { [lied = observer.lied] peer in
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
            logger.debug("a layer could not be pulled", metadata: ["layer": "\(layer)", "error": "\(error)"])
            throw LayersUnavailable(layer: layer, asked: error.asked)
        }
    }

    private func sources(of layer: Digest, _ holders: [PeerID]) -> [LayerHolder] {
        let known = holders.filter { $0 != dialer.selfID && dialer.isLive($0) }
        // Nodes that are not known to hold it may do so all the same: a question costs one round trip.
        let others = dialer.livePeers.map(\.id).filter { !known.contains($0) }
        return standing.sorted(known).map { holder(of: layer, $0, isKnown: true) }
            + standing.sorted(others).map { holder(of: layer, $0, isKnown: false) }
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
        let (counters, dialer, logger, standing) = (counters, dialer, logger, standing)
        let (tally, isEarly) = (TransferTally.current, priority == .prefetch)
        var observer = PullObserver()
        observer.received = { peer, content, _ in
            tally?.add(pulled: content, from: PeerID(rawValue: peer))
            counters.add(pulled: content, from: PeerID(rawValue: peer))
            if isEarly { counters.add(\.layerBytesPrefetched, UInt64(content)) }
        }
        observer.deduplicated = { bytes in
            tally?.add(\.deduplicated, bytes)
            counters.add(\.layerBytesDeduplicated, UInt64(bytes))
        }
        observer.resumed = { bytes in
            tally?.add(\.resumed, bytes)
            counters.add(\.layerBytesResumed, UInt64(bytes))
        }
        observer.lied = { peer in
            standing.demote(PeerID(rawValue: peer))
            logger.warning(
                "a node sent wrong bytes for a layer and is asked last from now on",
                metadata: ["layer": "\(layer)", "node": "\(dialer.name(of: PeerID(rawValue: peer)))"])
        }
        observer.failed = { peer, why in
            logger.debug(
                "a node did not send a whole layer",
                metadata: [
                    "layer": "\(layer)", "node": "\(dialer.name(of: PeerID(rawValue: peer)))", "error": "\(why)",
                ])
        }
        return observer
    }

    /// Pulls a blob from any peer that has it, asking `first` before the others; false when none does.
    package func fetchBlob(_ blob: Descriptor, first: PeerID? = nil) async throws -> Bool {
        if blobs.contains(blob.digest) { return true }
        // Those that serve others first may not even have it: they are waited for when all others were asked.
        let peers = dialer.livePeers.map(\.id)
        var turns = (peers.filter { $0 == first } + peers.filter { $0 != first }).map { (peer: $0, waits: false) }[...]
        while let (peer, waits) = turns.popFirst() {
            try Task.checkCancellation()
            do {
                try await pull(blob, from: peer, waits: waits)
                return true
            } catch is CancellationError {
                throw CancellationError()
            } catch TransferError.busy {
                turns.append((peer: peer, waits: true))
            } catch TransferError.wrongBlob {
                await integrity.report(blob.digest, to: [peer])
            } catch {
                continue
            }
        }
        return false
    }

    private func pull(_ blob: Descriptor, from peer: PeerID, waits: Bool) async throws {
        let stream = try await dialer.open(.blob, to: peer)
        let pulled = ByteCount()
        try await withTaskCancellationHandler {
            defer { stream.reset() }
            try await stream.send(Peerbuild_Peer_V1_PullRequest.with { $0.digest = Data(blob.digest.bytes) })
            try await self.blobs.pullBlob(blob.digest, from: stream, waits: waits) { pulled.add($0) }
        } onCancel: {
            stream.reset()
        }
        counters.add(pulled: pulled.value, from: peer)
        TransferTally.current?.add(pulled: pulled.value, from: peer)
    }
}

/// Bytes that arrived, counted by the callbacks of a pull.
private final class ByteCount: Sendable {
    private let count = Mutex<Int64>(0)

    func add(_ bytes: Int64) { count.withLock { $0 += bytes } }
    var value: Int64 { count.withLock { $0 } }
}
