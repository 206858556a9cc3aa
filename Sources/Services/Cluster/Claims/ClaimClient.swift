package import CacheMap
package import ClusterModel
internal import Foundation
internal import Gossip
package import Logging
internal import OCI
package import Scheduler
internal import Solver
internal import SwiftProtobuf
internal import Tasks

/// A granted right to execute a key.
///
/// Exactly one of `finish` and `release` must be called.
package struct GrantedClaim: Sendable {
    /// A placeholder for running without an arbiter.
    package static let unclaimed = GrantedClaim(arbiter: nil, finish: { _ in }, release: {})

    /// The node that granted the claim; nil if there is none.
    package var arbiter: PeerID?
    /// Reports the outcome to the arbiter, which passes it to all waiters.
    package var finish: @Sendable (ClaimOutcome) async -> Void
    /// Releases the claim to the next waiter.
    package var release: @Sendable () async -> Void
    /// Waits until the arbiter has died or lost its connection to this node, so that no node knows of the claim.
    ///
    /// Returns false if that cannot happen, or if this task is cancelled first.
    package var waitUntilLost: @Sendable () async -> Bool = { false }
}

/// The arbiter's response to a claim.
package enum ClaimResponse: Sendable {
    case granted(GrantedClaim)
    /// Another claimant has run the step.
    case outcome(ClaimOutcome)
}

/// Acquires claims from the arbiters that `ClaimSearch` selects.
package struct ClaimClient: Sendable {
    /// The timeout for reporting an outcome, so that a hung arbiter does not delay the build.
    static let finishTimeout = Duration.seconds(2)
    /// The delay before waiters contact a new arbiter, so that the node running the key reaches it first.
    private static let holderPrecedenceDelay = Duration.milliseconds(250)

    let claimServer: ClaimServer
    package let dialer: any PeerDialer
    let logger: Logger

    package init(claimServer: ClaimServer, dialer: any PeerDialer, logger: Logger) {
        self.claimServer = claimServer
        self.dialer = dialer
        self.logger = logger
    }

    /// Waits for the claim on a key, or for another claimant's outcome.
    ///
    /// `heldBy` is called with the node that holds the claim meanwhile, and again whenever that changes.
    package func acquire(
        _ key: CacheKey, rejecting: PeerID? = nil, heldBy: @escaping @Sendable (PeerID) -> Void = { _ in }
    ) async throws -> ClaimResponse {
        var search = ClaimSearch(key: key, claimant: dialer.selfID)
        while let arbiter = search.nextArbiter(among: dialer.livePeers.map(\.id)) {
            try Task.checkCancellation()
            if let response = try await acquire(key, rejecting, from: arbiter, heldBy) { return response }
        }
        logger.warning("no arbiter is reachable; a step runs without a claim and may also run on another node")
        return .granted(.unclaimed)
    }

    /// Returns one arbiter's response; nil if it is unreachable or refuses the claim.
    package func acquire(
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
                // If the arbiter is gone, no claimant is waiting there.
                try? await stream.send(message)
                await stream.finish()
                _ = try? await withTimeout(Self.finishTimeout, clock: dialer.clock) {
                    // The arbiter ends its side after receiving the outcome; an earlier reset could lose it.
                    try await stream.use { while try await $0.receive() != nil {} }
                }
            },
            release: { stream.reset() },
            waitUntilLost: {
                // The arbiter sends nothing while the step runs.
                while (try? await stream.receive()) != nil {}
                return !Task.isCancelled
            })
    }
}
