internal import CacheMap
internal import ClusterModel
internal import Foundation
internal import OCI
internal import Cluster
internal import CacheRecords
internal import Solver
internal import SwiftProtobuf
internal import Tasks

/// Offers results to one node, one after the other: the asking side of "copies".
struct CopyCall: Sendable {
    /// A node that takes copies says so at once.
    static let firstWordLimit = Duration.seconds(5)
    /// For the layers of one result; a transfer that stalls ends sooner by its own limits.
    static let resultLimit = Duration.seconds(600)
    /// Refusals in a row after which a node is taken to be full.
    private static let refusalsMax = 8
    /// A step's description may be a whole script.
    private static let nameCharactersMax = 4_096
    /// Runs that all aliases of one offer may name, about 200 KB.
    private static let aliasRunsMax = 4_096

    let dialer: any PeerDialer
    let taker: PeerID

    /// A record as it is offered.
    static func offer(
        _ record: CacheRecord, aliases: [(alias: CacheKey, reads: Lineage)]
    ) -> Peerbuild_Peer_V1_CopyOffer {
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
    /// - Throws: when the node takes nothing more: it drains, is full, does not answer, or is too old for the call.
    func give(
        _ offers: [Peerbuild_Peer_V1_CopyOffer], answered: @Sendable (Int, Peerbuild_Peer_V1_CopyAnswer) async -> Void
    ) async throws {
        let silence = PeerCallError.timedOut(service: PeerService.copies.rawValue, taker)
        let stream = try await withTimeLimit(Self.firstWordLimit, orThrow: silence) {
            try await dialer.open(.copies, to: taker)
        }
        func answer(within limit: Duration) async throws -> Peerbuild_Peer_V1_CopyAnswer {
            let answer = try await withTimeLimit(limit, orThrow: silence) {
                try await stream.receive(Peerbuild_Peer_V1_CopyAnswer.self)
            }
            guard !answer.draining else { throw Closed(description: "it is draining") }
            return answer
        }
        try await withTaskCancellationHandler {
            defer { stream.reset() }
            _ = try await answer(within: Self.firstWordLimit)
            var refusals = 0
            for (index, offer) in offers.enumerated() {
                try await stream.send(offer)
                let answer = try await answer(within: Self.resultLimit)
                await answered(index, answer)
                refusals = answer.refusal.isEmpty ? 0 : refusals + 1
                guard refusals < Self.refusalsMax else { throw Closed(description: answer.refusal) }
            }
            await stream.finish()
        } onCancel: {
            stream.reset()
        }
    }

    private struct Closed: Error, CustomStringConvertible { let description: String }
}
