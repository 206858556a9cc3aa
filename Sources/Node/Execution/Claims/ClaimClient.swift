internal import CacheMap
internal import ClusterModel
internal import Foundation
internal import Gossip
internal import Logging
internal import OCI
internal import Cluster
internal import Scheduler
internal import Solver
internal import SwiftProtobuf
internal import Tasks

/// A granted right to execute a key.
///
/// Exactly one of its two ends must be called.
struct GrantedClaim: Sendable {
    /// A right that nobody has to know of.
    static let unclaimed = GrantedClaim(arbiter: nil, finish: { _ in }, release: {})

    /// The node that gave it; nil for none.
    var arbiter: PeerID?
    /// Tells the arbiter, and through it everybody who waits, how it ended.
    var finish: @Sendable (ClaimOutcome) async -> Void
    /// Gives the right back: the next in line gets it.
    var release: @Sendable () async -> Void
    /// Waits until the arbiter has lost sight of this node, or is gone, and nobody knows of this right any more.
    ///
    /// False when that can't be, or when this task is cancelled before.
    var waitUntilLost: @Sendable () async -> Bool = { false }
}

/// What the arbiter answered.
enum ClaimResponse: Sendable {
    case granted(GrantedClaim)
    /// Somebody else has run it.
    case outcome(ClaimOutcome)
}

/// The claimant's side: asks the arbiters that `ClaimSearch` names.
struct ClaimClient: Sendable {
    /// How long a finished step waits for the arbiter to take its outcome; a hung arbiter must not hold up the build.
    static let finishTimeout = Duration.seconds(2)
    /// When an arbiter dies, the node that runs the key tells the next one before those that wait for it ask there.
    private static let holderPrecedenceDelay = Duration.milliseconds(250)

    let claimServer: ClaimServer
    let dialer: any PeerDialer
    let logger: Logger

    /// Waits for the right to a key, or for what somebody else made of it.
    ///
    /// `heldBy` is told the node that has the right meanwhile, and again when it passes on.
    func acquire(
        _ key: CacheKey, rejecting: PeerID? = nil, heldBy: @escaping @Sendable (PeerID) -> Void = { _ in }
    ) async throws -> ClaimResponse {
        var search = ClaimSearch(key: key, claimant: dialer.selfID)
        var effect = search.handle(.started(members: dialer.livePeers.map(\.id)))
        while case .ask(let arbiter) = effect {
            try Task.checkCancellation()
            if let response = try await acquire(key, rejecting, from: arbiter, heldBy) { return response }
            effect = search.handle(.unanswered(members: dialer.livePeers.map(\.id)))
        }
        logger.warning("no arbiter is reachable; a step runs without a claim and may also run on another node")
        return .granted(.unclaimed)
    }

    /// What the arbiter makes of the claim; nil when it does not answer or turns the claim away.
    func acquire(
        _ key: CacheKey, _ rejecting: PeerID?, from arbiter: PeerID, _ heldBy: @escaping @Sendable (PeerID) -> Void
    ) async throws -> ClaimResponse? {
        guard arbiter != dialer.selfID else { return try await acquireHere(key, rejecting, heldBy) }
        do {
            return try await acquire(key, rejecting, at: arbiter, heldBy)
        } catch is CancellationError {
            throw CancellationError()
        } catch {
            try Task.checkCancellation()
            logger.debug(
                "the arbiter of a key did not respond",
                metadata: ["node": "\(dialer.name(of: arbiter))", "error": "\(error)"])
            return nil
        }
    }

    private func acquireHere(
        _ key: CacheKey, _ rejecting: PeerID?, _ heldBy: @Sendable (PeerID) -> Void
    ) async throws -> ClaimResponse? {
        let (id, replies) = await claimServer.open(key, rejecting: rejecting, from: dialer.selfID)
        for await reply in replies {
            switch reply {
            case .granted:
                return .granted(
                    GrantedClaim(
                        arbiter: dialer.selfID,
                        finish: { [claimServer] in await claimServer.finish(id, with: $0) },
                        release: { [claimServer] in await claimServer.release(id) })
                )
            case .held(let node): heldBy(node)
            case .outcome(let outcome): return .outcome(outcome)
            }
        }
        await claimServer.release(id)
        try Task.checkCancellation()
        return nil
    }

    private func acquire(
        _ key: CacheKey, _ rejecting: PeerID?, at arbiter: PeerID, _ heldBy: @escaping @Sendable (PeerID) -> Void
    ) async throws -> ClaimResponse {
        let stream = try await dialer.open(.claim, to: arbiter)
        return try await withTaskCancellationHandler {
            var isHeld = false
            do {
                try await stream.send(
                    Peerbuild_Peer_V1_ClaimRequest.with {
                        $0.key = Data(key.digest.bytes)
                        $0.rejectedHolder = rejecting?.rawValue ?? 0
                    })
                while true {
                    switch try await stream.receive(Peerbuild_Peer_V1_ClaimReply.self).reply {
                    case .granted: return .granted(claim(on: stream, of: arbiter))
                    case .holder(let node):
                        isHeld = true
                        heldBy(PeerID(rawValue: node))
                    case .record(let record):
                        stream.reset()
                        return .outcome(.record(try PeerMessage.record(record)))
                    case .failure(let failure):
                        stream.reset()
                        return .outcome(.failed(PeerMessage.failure(failure)))
                    case nil: throw PeerCallError.malformed("an empty response to a claim")
                    }
                }
            } catch {
                stream.reset()
                if isHeld { try await dialer.clock.sleep(for: Self.holderPrecedenceDelay) }
                throw Task.isCancelled ? CancellationError() : error
            }
        } onCancel: {
            stream.reset()
        }
    }

    private func claim(on stream: any PeerStream, of arbiter: PeerID) -> GrantedClaim {
        GrantedClaim(
            arbiter: arbiter,
            finish: { outcome in
                let message = Peerbuild_Peer_V1_ClaimFinish.with {
                    switch outcome {
                    case .record(let record): $0.record = PeerMessage.record(record)
                    case .failed(let failure): $0.failure = PeerMessage.failure(failure)
                    }
                }
                // If the arbiter is gone, nobody waits there.
                try? await stream.send(message)
                await stream.finish()
                try? await withTimeout(Self.finishTimeout, orThrow: PeerCallError.ended, clock: dialer.clock) {
                    try await withTaskCancellationHandler {
                        // The arbiter ends its side when it has the outcome; a reset before that could lose it.
                        while try await stream.receive() != nil {}
                    } onCancel: {
                        stream.reset()
                    }
                }
                stream.reset()
            },
            release: { stream.reset() },
            waitUntilLost: {
                // It sends nothing while the step runs.
                while (try? await stream.receive()) != nil {}
                return !Task.isCancelled
            })
    }
}
