internal import CacheMap
package import ClusterModel
internal import Foundation
internal import Scheduler
internal import SwiftProtobuf

extension PeerService {
    /// Grants the right to execute a cache key.
    package static let claim = Self("claim")
}

/// Serves the claims that this node arbitrates, both local and from peers: the shell of `ClaimArbiter`.
package actor ClaimServer: NodeComponent {
    enum Reply: Sendable {
        case granted
        /// That node currently holds the claim.
        case held(PeerID)
        case outcome(ClaimOutcome)
    }

    private var arbiter = ClaimArbiter()
    private var waiting: [ClaimID: AsyncStream<Reply>.Continuation] = [:]
    private var count: UInt64 = 0

    /// Delays new claims after a pause of this process, in which keys were granted by their next arbiters.
    ///
    /// The claims and outcomes that their holders have sent meanwhile then come first.
    let waitAfterPause: @Sendable () async -> Void

    package init(waitAfterPause: @escaping @Sendable () async -> Void = {}) { self.waitAfterPause = waitAfterPause }

    /// Claims a key.
    ///
    /// The stream yields the current holder while the claim waits, and then the grant or the holder's outcome. It ends
    /// without either if the claim is refused or released.
    func open(
        _ key: CacheKey, rejecting: PeerID?, from claimant: PeerID? = nil
    ) -> (ClaimID, AsyncStream<Reply>) {
        count += 1
        let id = ClaimID(number: count)
        let (replies, continuation) = AsyncStream.makeStream(of: Reply.self)
        waiting[id] = continuation
        apply(arbiter.claim(key, by: id, from: claimant, rejecting: rejecting))
        return (id, replies)
    }

    func finish(_ id: ClaimID, with outcome: ClaimOutcome) {
        waiting.removeValue(forKey: id)?.finish()
        apply(arbiter.finish(id, with: outcome))
    }

    func release(_ id: ClaimID) {
        waiting.removeValue(forKey: id)?.finish()
        apply(arbiter.release(id))
    }

    package func run() async {
        while (try? await Task.sleep(for: ClaimArbiter.expiryInterval)) != nil { arbiter.expireOutcomes() }
    }

    /// Forgets outcomes whose only holder was this peer.
    package func nodeLost(_ peer: PeerID, hasLeft: Bool) async { arbiter.nodeLost(peer) }

    private func apply(_ effects: [ClaimArbiter.Effect]) {
        for effect in effects {
            switch effect {
            case .grant(let id): waiting[id]?.yield(.granted)
            case .notify(let id, let holder): waiting[id]?.yield(.held(holder))
            case .answer(let id, let outcome):
                waiting[id]?.yield(.outcome(outcome))
                waiting.removeValue(forKey: id)?.finish()
            case .refuse(let id): waiting.removeValue(forKey: id)?.finish()
            }
        }
    }

    package nonisolated func register(in services: inout PeerServiceRegistry) {
        services.register(.claim) { try await self.serve($0, from: $1) }
    }

    /// Serves a peer's claim for as long as its stream is open.
    package nonisolated func serve(_ stream: any PeerStream, from peer: PeerID? = nil) async throws {
        let request = try await stream.receive(Peerbuild_Peer_V1_ClaimRequest.self)
        let key = CacheKey(try PeerMessage.digest(request.key))
        let rejected = request.rejectedHolder == 0 ? nil : PeerID(rawValue: request.rejectedHolder)
        if request.isNew { await waitAfterPause() }
        let (id, replies) = await open(key, rejecting: rejected, from: peer)
        await withTaskGroup(of: Void.self) { group in
            group.addTask {
                // The claimant only sends its outcome or ends the stream.
                if let message = try? await stream.receive(Peerbuild_Peer_V1_ClaimFinish.self),
                    let outcome = try? Self.outcome(message)
                {
                    await self.finish(id, with: outcome)
                } else {
                    await self.release(id)
                }
            }
            for await reply in replies {
                guard (try? await stream.send(Self.message(reply))) != nil else { break }
            }
            // A claim with an outcome is over. A granted one is ended by the task above, which also ends the replies.
            await stream.finish()
        }
    }

    private static func outcome(_ message: Peerbuild_Peer_V1_ClaimFinish) throws -> ClaimOutcome {
        switch message.outcome {
        case .record(let record): .record(try PeerMessage.record(record))
        case .failure(let failure): .failed(PeerMessage.failure(failure))
        case nil: throw PeerCallError.malformed("a finished claim without an outcome")
        }
    }

    private static func message(_ reply: Reply) -> Peerbuild_Peer_V1_ClaimReply {
        switch reply {
        case .granted: .with { $0.granted = true }
        case .held(let node): .with { $0.holder = node.rawValue }
        case .outcome(.record(let record)): .with { $0.record = PeerMessage.record(record) }
        case .outcome(.failed(let failure)): .with { $0.failure = PeerMessage.failure(failure) }
        }
    }
}
