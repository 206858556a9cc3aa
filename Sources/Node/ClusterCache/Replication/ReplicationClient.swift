package import CacheMap
package import CacheRecords
package import Cluster
internal import ClusterModel
internal import Foundation
internal import Gossip
package import OCI
internal import Solver
internal import SwiftProtobuf
internal import Synchronization

/// Offers results to one node, one after the other: the asking side of "copies".
package struct ReplicationClient: Sendable {
    /// A node that takes copies says so at once.
    static let firstResponseTimeout = Duration.seconds(5)
    /// For the layers of one result; a transfer that stalls ends sooner by its own limits.
    static let resultTimeout = Duration.seconds(600)
    /// Refusals in a row after which a node is taken to be full.
    private static let refusalsMax = 8
    /// Nodes that are offered one checkpoint: a later one may have the base image that the first one lacks.
    private static let checkpointTargetsMax = 3
    /// A step's description may be a whole script.
    private static let nameCharactersMax = 4_096
    /// Runs that all aliases of one offer may name, about 200 KB.
    private static let aliasRunsMax = 4_096

    let dialer: any PeerDialer
    let target: PeerID

    /// Replicates the results of a build to one other node; returns whether a node has stored all of them.
    package static func checkpoint(
        _ keys: [CacheKey], of build: Digest, bytesMax: Int64, from store: RecordStore, dialer: any PeerDialer
    ) async -> Bool {
        let offers = keys.compactMap { key -> Peerbuild_Peer_V1_ReplicaOffer? in
            guard let record = try? store.record(for: key), let aliases = try? store.aliasesWithReads(of: key) else {
                return nil
            }
            var offer = offer(record, aliases: aliases)
            offer.bytesMax = bytesMax
            return offer
        }
        // One order for the build, so that each batch stands on the layers of the one before.
        let targets = dialer.peersInService.sorted {
            RendezvousHash.weight(of: $0, for: build) > RendezvousHash.weight(of: $1, for: build)
        }
        for target in targets.prefix(checkpointTargetsMax) {
            let kept = Mutex(0)
            try? await ReplicationClient(dialer: dialer, target: target).replicate(offers) { _, response in
                if response.refusal.isEmpty { kept.withLock { $0 += 1 } }
            }
            if kept.withLock({ $0 }) == offers.count { return true }
        }
        return false
    }

    /// A record as it is offered.
    static func offer(
        _ record: CacheRecord, aliases: [(alias: CacheKey, reads: Lineage)]
    ) -> Peerbuild_Peer_V1_ReplicaOffer {
        // The offer has to fit into one message. An alias that is left out costs the taker's builds a content digest.
        var runs = 0
        let aliases = aliases.prefix(ReplicaReceiver.aliasesMax).prefix {
            runs += $0.reads.runs.count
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

    /// Tells the node's answer to each offer, by the offer's position.
    ///
    /// - Throws: when the node takes nothing more: it drains, is full or does not answer.
    func replicate(
        _ offers: [Peerbuild_Peer_V1_ReplicaOffer], onResponse: @Sendable (Int, Peerbuild_Peer_V1_ReplicaResponse) async -> Void
    ) async throws {
        try await dialer.withStream(.copies, to: target) { stream in
            func response(within timeout: Duration) async throws -> Peerbuild_Peer_V1_ReplicaResponse {
                let response = try await stream.receive(Peerbuild_Peer_V1_ReplicaResponse.self, timeout: timeout)
                guard !response.draining else { throw Refused(description: "it is draining") }
                return response
            }
            _ = try await response(within: Self.firstResponseTimeout)
            var refusals = 0
            for (index, offer) in offers.enumerated() {
                try await stream.send(offer)
                let response = try await response(within: Self.resultTimeout)
                await onResponse(index, response)
                refusals = response.refusal.isEmpty ? 0 : refusals + 1
                guard refusals < Self.refusalsMax else { throw Refused(description: response.refusal) }
            }
            await stream.finish()
        }
    }

    private struct Refused: Error, CustomStringConvertible { let description: String }
}
