package import CacheMap
package import CacheRecords
package import Cluster
internal import ClusterModel
internal import Foundation
internal import Gossip
package import OCI
internal import Scheduler
internal import Solver
internal import SwiftProtobuf
internal import Synchronization

/// Offers results to one node in sequence: the client of the `copies` service.
package struct ReplicationClient: Sendable {
    /// The timeout for the initial response, which a node that accepts replicas sends at once.
    static let firstResponseTimeout = Duration.seconds(5)
    /// The timeout for the layers of one result.
    ///
    /// A stalled transfer fails sooner by its own timeouts.
    static let resultTimeout = Duration.seconds(600)
    /// The number of consecutive refusals after which a node is considered full.
    private static let refusalsMax = 8
    /// The number of nodes that are offered one checkpoint; a later one may have the base image that the first one
    /// lacks.
    private static let checkpointTargetsMax = 3
    /// Descriptions are truncated, because a step's description may be a whole script.
    private static let nameCharactersMax = 4_096
    /// The maximum number of runs in all aliases of one offer, about 200 KB.
    private static let aliasRunsMax = 4_096

    let dialer: any PeerDialer
    let target: PeerID

    /// Replicates the results of a build to one other node; returns whether a node has stored all of them.
    package static func checkpoint(
        _ keys: [CacheKey], of build: Digest, bytesMax: Int64, from store: RecordStore, dialer: any PeerDialer
    ) async -> Bool {
        // The order is fixed per build, so that each batch can build on the layers of the previous one.
        let targets: [PeerID] = dialer.replicaPlacement.targets(
            for: build, apartFrom: [dialer.selfID], limit: checkpointTargetsMax)
        guard !targets.isEmpty else { return false }
        let offers = keys.compactMap { key -> Peerbuild_Peer_V1_ReplicaOffer? in
            guard let record = try? store.record(for: key), let aliases = try? store.aliasesWithReads(of: key) else {
                return nil
            }
            var offer = offer(record, aliases: aliases)
            offer.bytesMax = bytesMax
            return offer
        }
        for target in targets {
            let kept = try? await dialer.whileResponsive(target) {
                let kept = Mutex(0)
                try? await ReplicationClient(dialer: dialer, target: target).replicate(offers) { _, response in
                    if response.refusal.isEmpty { kept.withLock { $0 += 1 } }
                }
                try Task.checkCancellation()
                return kept.withLock { $0 }
            }
            if kept == offers.count { return true }
        }
        return false
    }

    /// Encodes a record as an offer.
    static func offer(
        _ record: CacheRecord, aliases: [(alias: CacheKey, reads: Lineage)]
    ) -> Peerbuild_Peer_V1_ReplicaOffer {
        // The offer must fit into one message. An omitted alias only costs the target's builds a content digest.
        var runs = 0
        let aliases = aliases.prefix(ReplicaReceiver.aliasesMax).prefix {
            runs += $0.reads.encoded.count / Lineage.entryBytes
            return runs <= aliasRunsMax
        }
        return .with {
            $0.key = Data(record.key.digest.bytes)
            $0.aliases = aliases.map { Data($0.alias.digest.bytes) }
            $0.aliasReads = aliases.map { Data($0.reads.encoded) }
            $0.record = PeerMessage.record(FoundRecord(record, holders: []))
            $0.created = record.created
            $0.lastUsed = record.lastUsed
            $0.cost = record.cost
            $0.name = String(record.description.prefix(nameCharactersMax))
        }
    }

    /// Sends the offers, and passes each response to `onResponse` with the offer's index.
    ///
    /// - Throws: if the node accepts no more replicas because it is draining, is full or does not respond.
    func replicate(
        _ offers: [Peerbuild_Peer_V1_ReplicaOffer],
        onResponse: @Sendable (Int, Peerbuild_Peer_V1_ReplicaResponse) async -> Void
    ) async throws {
        try await dialer.withStream(.copies, to: target) { stream in
            func response(within timeout: Duration) async throws -> Peerbuild_Peer_V1_ReplicaResponse {
                let response = try await stream.receive(Peerbuild_Peer_V1_ReplicaResponse.self, timeout: timeout)
                guard !response.draining else { throw VertexFailure("it is draining") }
                return response
            }
            _ = try await response(within: Self.firstResponseTimeout)
            var refusals = 0
            for (index, offer) in offers.enumerated() {
                try await stream.send(offer)
                let response = try await response(within: Self.resultTimeout)
                await onResponse(index, response)
                refusals = response.refusal.isEmpty ? 0 : refusals + 1
                guard refusals < Self.refusalsMax else { throw VertexFailure(response.refusal) }
            }
            await stream.finish()
        }
    }
}
