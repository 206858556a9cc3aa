internal import CacheMap
internal import CacheRecords
package import Cluster
package import ClusterModel
internal import Foundation
internal import OCI
internal import Solver
internal import SwiftProtobuf
internal import Tasks

extension PeerService {
    /// Replicates results.
    package static let copies = Self("copies")
}

/// Stores replicas of other nodes' results: the server of the `copies` service.
package struct ReplicaReceiver: NodeComponent {
    /// The maximum number of aliases in one offer.
    static let aliasesMax = 1_024
    /// The timeout for the next offer, which the source sends at once.
    private static let offerTimeout = Duration.seconds(30)

    private let stores: NodeStores
    private let records: RecordIndex
    private let fetcher: LayerFetcher
    private let cluster: ClusterShell
    private let digests: CacheMapShell

    package init(
        stores: NodeStores, records: RecordIndex, fetcher: LayerFetcher, cluster: ClusterShell, digests: CacheMapShell
    ) {
        self.stores = stores
        self.records = records
        self.fetcher = fetcher.forReplication
        self.cluster = cluster
        self.digests = digests
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(.copies) { try await serve($0, from: $1) }
    }

    /// Responds to each offer once the result is durable here or refused, until the peer ends the stream.
    package func serve(_ stream: any PeerStream, from source: PeerID) async throws {
        var response = Peerbuild_Peer_V1_ReplicaResponse()
        while true {
            // Checked after the record is stored, so that a drain which starts later finds it and replicates it.
            response.draining = cluster.isDraining
            try await stream.send(response)
            let late = PeerCallError.malformed("no result within \(Self.offerTimeout)")
            let next = try await withTimeout(Self.offerTimeout, orThrow: late) { try await stream.receive() }
            guard let next, !response.draining else { return await stream.finish() }
            response = try await receive(Peerbuild_Peer_V1_ReplicaOffer(serializedBytes: next), from: source)
        }
    }

    private func receive(
        _ offer: Peerbuild_Peer_V1_ReplicaOffer, from source: PeerID
    ) async throws -> Peerbuild_Peer_V1_ReplicaResponse {
        guard offer.aliases.count <= Self.aliasesMax else {
            throw PeerCallError.malformed("\(offer.aliases.count) aliases")
        }
        let found = try PeerMessage.record(offer.record)
        // Keep the source's times, so that a replica of an old result does not outlive what this node uses.
        let now = UnixTime.seconds
        var record = CacheRecord(
            key: CacheKey(try PeerMessage.digest(offer.key)), canonicalKey: found.canonicalKey,
            outputs: found.result.outputs, created: min(max(0, offer.created), now),
            lastUsed: min(max(0, offer.lastUsed), now), cost: offer.cost.isFinite ? max(0, offer.cost) : 0,
            description: offer.name)
        record.lineage = found.result.lineage
        record.scope = found.scope
        // The source has not received the invalidation yet, and there is nothing to store.
        guard record.isBuildSpecific || records.isValid(found, in: found.scope) else { return .init() }
        let aliases = try zip(offer.aliases, offer.aliasReads).map {
            (CacheKey(try PeerMessage.digest($0)), try PeerMessage.lineage($1))
        }
        let held = LayerPins(stores.snapshots)
        defer { held.release() }
        var response = Peerbuild_Peer_V1_ReplicaResponse()
        do {
            if records.local(record.key) == nil {
                response.bytes = try await fetcher.charging(record.scope) {
                    try await pull(record, from: source, bytesMax: offer.bytesMax, into: held)
                }
            }
            try await store(record, aliases)
        } catch {
            try Task.checkCancellation()
            return .with { $0.refusal = "\(error)" }
        }
        if records.local(record.key) == nil { response.refusal = "it is evicting a layer of the result" }
        return response
    }

    /// Fetches the missing layers and their image blobs; returns the size of those layers.
    private func pull(
        _ record: CacheRecord, from source: PeerID, bytesMax: Int64, into held: LayerPins
    ) async throws -> Int64 {
        let chains = record.outputs.compactMap(\.self)
        var seen: Set<Digest> = []
        let missing = chains.flatMap(\.layers).filter { seen.insert($0.id).inserted && !held.hold([$0.id]) }
        guard !missing.isEmpty else { return 0 }
        guard bytesMax <= 0 || missing.totalBytes <= bytesMax else {
            throw VertexFailure("it lacks \(missing.totalBytes) bytes, more than the result is worth")
        }
        guard await fetcher.disk.reclaimSpace(forReplicaOf: missing.totalBytes) else {
            throw VertexFailure("it is out of disk space")
        }
        for chain in chains {
            try await fetcher.hold(chain, from: [.node(source)], in: held)
        }
        // The blobs are optional, because an export can fetch a missing one elsewhere.
        for blob in missing.compactMap(\.blob) where await fetcher.disk.reclaimSpace(forReplicaOf: blob.size) {
            _ = try await fetcher.blobs.fetchFromPeers(blob, holders: [source])
        }
        return missing.totalBytes
    }

    /// Stores and announces the missing keys of a record.
    ///
    /// An existing result under one of the keys is kept.
    private func store(_ record: CacheRecord, _ aliases: [(CacheKey, Lineage)]) async throws {
        var key = record.key
        if records.local(key) != nil, let own = try stores.records.record(for: key) {
            key = own.key
            if own.lastUsed < record.lastUsed { try stores.records.touch(key, at: record.lastUsed) }
        } else {
            try stores.records.store(record)
            await digests.add([MapEntry(key: key, cost: record.cost, lastUsed: record.lastUsed)])
        }
        for (alias, reads) in aliases where records.local(alias) == nil {
            try await records.add(alias: alias, reads: reads, to: key)
        }
    }
}
