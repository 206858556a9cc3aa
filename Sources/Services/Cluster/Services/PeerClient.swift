package import CacheMap
package import ClusterModel
internal import Foundation
package import Logging
package import OCI
package import Scheduler
package import Solver
internal import SwiftProtobuf
internal import Telemetry

/// Typed wrappers for the unary peer services.
package struct PeerClient: Sendable {
    /// The default timeout of a unary call.
    package static let defaultTimeout = Duration.seconds(5)
    /// The timeout of an offer, which is only advice and not worth a long wait.
    package static let offerTimeout = Duration.seconds(1)
    /// The timeout of a content digest, which may read the manifests of a large snapshot.
    static let contentTimeout = Duration.seconds(120)

    let dialer: any PeerDialer

    package init(dialer: any PeerDialer) {
        self.dialer = dialer
    }

    /// Returns the peer's records for `keys` in order, with nil for a cache miss.
    ///
    /// The peer leases their layers to the current build.
    package func have(_ keys: [CacheKey], at peer: PeerID) async throws -> [FoundRecord?] {
        let request = Peerbuild_Peer_V1_HaveRequest.with {
            $0.keys = keys.map { Data($0.digest.bytes) }
            $0.leaseOwner = BuildTraceContext.current?.build ?? ""
        }
        let answer: Peerbuild_Peer_V1_HaveResponse = try await dialer.call(.have, at: peer, request)
        guard answer.records.count == keys.count else { throw PeerCallError.malformed("a wrong number of records") }
        return try answer.records.map { try $0.canonicalKey.isEmpty ? nil : PeerMessage.record($0) }
    }

    /// Like `have` for one key, but also returns the records that the peer finds for a lookahead, by scoped key.
    package func have(
        _ key: CacheKey, followedBy lookahead: KeyLookahead, in scope: CacheScope, at peer: PeerID
    ) async throws -> [CacheKey: FoundRecord] {
        let request = Peerbuild_Peer_V1_HaveRequest.with {
            $0.keys = [Data(key.digest.bytes)]
            $0.leaseOwner = BuildTraceContext.current?.build ?? ""
            if !lookahead.steps.isEmpty {
                ($0.lookahead, $0.lookaheadScope) = (PeerMessage.lookahead(lookahead), scope.path)
            }
        }
        let answer: Peerbuild_Peer_V1_HaveResponse = try await dialer.call(.have, at: peer, request)
        guard answer.records.count == 1, answer.following.count <= lookahead.steps.count else {
            throw PeerCallError.malformed("a wrong number of records")
        }
        var records: [CacheKey: FoundRecord] = [:]
        for next in answer.following {
            records[CacheKey(try PeerMessage.digest(next.key))] = try PeerMessage.record(next.record)
        }
        records[key] = try answer.records[0].canonicalKey.isEmpty ? nil : PeerMessage.record(answer.records[0])
        return records
    }

    /// Requests the peer's offer: its load, and the bytes that it would have to pull.
    package func offer(
        _ query: OfferQuery, at peer: PeerID, within limit: Duration = Self.offerTimeout
    ) async throws -> Peerbuild_Peer_V1_OfferResponse {
        let request = Peerbuild_Peer_V1_OfferRequest.with {
            $0.layers = query.layers.map(PeerMessage.layer)
            $0.primary = UInt32(query.primary)
            if let step = query.step, let build = step.group.build {
                ($0.build, $0.priority) = (build.rawValue, Int32(step.priority.rawValue))
            }
            $0.scope = query.step?.scope.path ?? ""
            if let estimate = query.estimate { $0.estimate = PeerMessage.estimate(estimate) }
        }
        return try await dialer.call(.offer, at: peer, request, timeout: limit)
    }

    /// Reports run times in seconds to the node that stores them, and returns its times for `wanted`; all by coarse
    /// name.
    package func times(observed: [String: Double], wanted: [String], at peer: PeerID) async throws -> [String: Double] {
        var request = Peerbuild_Peer_V1_TimesRequest()
        (request.observed, request.wanted) = (observed, wanted)
        return try await dialer.call(
            .times, at: peer, request, timeout: Self.offerTimeout, returning: Peerbuild_Peer_V1_TimesResponse.self
        ).known
    }

    /// Returns the content digest of `selections` in a snapshot that the peer holds.
    package func content(
        _ chain: LayerChain, _ selections: [ContentSelection], scopePath: String, at peer: PeerID
    ) async throws -> Digest {
        let request = Peerbuild_Peer_V1_ContentRequest.with {
            $0.chain = PeerMessage.chain(chain)
            $0.selections = selections.map(PeerMessage.selection)
            $0.scope = scopePath
        }
        let answer: Peerbuild_Peer_V1_ContentResponse = try await dialer.call(
            .content, at: peer, request, timeout: Self.contentTimeout)
        guard answer.error.isEmpty else { throw VertexFailure(answer.error) }
        return try PeerMessage.digest(answer.digest)
    }

    /// Protects layers at the peer from GC for a while, and returns those that it has.
    ///
    /// The earlier leases of the `released` owners end at the same time. Leases of the empty `owner` can only expire.
    package func lease(
        _ layers: [Digest], at peer: PeerID, owner: String = "", releasing released: [String] = []
    ) async throws -> Set<Digest> {
        let request = Peerbuild_Peer_V1_LeaseRequest.with {
            $0.layers = layers.map { Data($0.bytes) }
            $0.owner = owner
            $0.releasedOwners = released
        }
        let answer: Peerbuild_Peer_V1_LeaseResponse = try await dialer.call(.lease, at: peer, request)
        return Set(try answer.layers.map(PeerMessage.digest)).intersection(layers)
    }

    /// Reports to a holder that it sent wrong bytes for a layer or blob, and waits until it has verified its copy.
    ///
    /// A failure is only logged, because the holder's scrub finds the corruption too.
    package func reportCorruption(of digest: Digest, to peer: PeerID, logger: Logger) async {
        let request = Peerbuild_Peer_V1_PullRequest.with { $0.digest = Data(digest.bytes) }
        do {
            let _: Google_Protobuf_Empty = try await dialer.call(
                .corruption, at: peer, request, timeout: Self.contentTimeout)
        } catch {
            logger.info(
                "cannot report corrupt data to its holder",
                metadata: ["digest": "\(digest)", "node": "\(dialer.name(of: peer))", "error": "\(error)"])
        }
    }
}
