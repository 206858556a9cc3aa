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
    ///
    /// It waits for a frozen arbiter, so a build must not wait for it.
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
    /// The timeout for reporting an outcome; an arbiter that was frozen for less still gets it.
    static let finishTimeout = Duration.seconds(15)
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
    /// `skipsSilentArbiters` is not for locks, because the key may then be granted twice.
    package func acquire(
        _ key: CacheKey, rejecting: PeerID? = nil, skipsSilentArbiters: Bool = false,
        heldBy: @escaping @Sendable (PeerID) -> Void = { _ in }
    ) async throws -> ClaimResponse {
        var search = ClaimSearch(key: key, claimant: dialer.selfID)
        var timeout = PeerClient.silenceTimeout
        while let arbiter = search.nextArbiter(among: dialer.livePeerIDs) {
            try Task.checkCancellation()
            let ask: @Sendable () async throws -> ClaimResponse? = {
                try await acquire(key, rejecting, from: arbiter, isNew: true, heldBy)
            }
            if skipsSilentArbiters, arbiter != dialer.selfID {
                if let response = try? await dialer.whileResponsive(arbiter, timeout: timeout, ask) { return response }
                try Task.checkCancellation()
            } else if let response = try await ask() {
                return response
            }
            // A third arbiter does not know who runs the key.
            timeout = PeerClient.commandSilenceTimeout
        }
        logger.warning("no arbiter is reachable; a step runs without a claim and may also run on another node")
        return .granted(.unclaimed)
    }

    /// Returns the key's arbiter and its successor.
    package func arbiters(of key: CacheKey) -> [PeerID] {
        ClaimSearch(key: key, claimant: dialer.selfID).arbiters(among: dialer.livePeerIDs)
    }

    /// Reports a run's outcome under its claims, and its record also to those `arbiters` at which it has none.
    package func finish(_ claims: [GrantedClaim], of key: CacheKey, with outcome: ClaimOutcome) async {
        await withDiscardingTaskGroup { group in
            for claim in claims { group.addTask { await claim.finish(outcome) } }
            guard case .record = outcome else { return }
            for arbiter in arbiters(of: key) where !claims.contains(where: { $0.arbiter == arbiter }) {
                group.addTask { try? await report(outcome, of: key, to: arbiter) }
            }
        }
    }

    /// Claims and finishes a key without waiting for the grant; the arbiter ignores that if the key is taken.
    private func report(_ outcome: ClaimOutcome, of key: CacheKey, to arbiter: PeerID) async throws {
        guard arbiter != dialer.selfID else {
            let (id, _) = await claimServer.open(key, rejecting: nil, from: arbiter)
            return await claimServer.finish(id, with: outcome)
        }
        let stream = try await dialer.open(.claim, to: arbiter)
        try? await stream.send(Peerbuild_Peer_V1_ClaimRequest.with { $0.key = Data(key.digest.bytes) })
        await claim(on: stream, of: arbiter).finish(outcome)
    }

    /// Returns one arbiter's response; nil if it is unreachable or refuses the claim.
    ///
    /// `isNew` means that no other arbiter has granted the key to this claimant.
    package func acquire(
        _ key: CacheKey, _ rejecting: PeerID?, from arbiter: PeerID, isNew: Bool = false,
        _ heldBy: @escaping @Sendable (PeerID) -> Void
    ) async throws -> ClaimResponse? {
        guard arbiter != dialer.selfID else {
            if isNew { await claimServer.waitAfterPause() }
            return try await acquireHere(key, rejecting, heldBy)
        }
        do {
            return try await acquire(key, rejecting, at: arbiter, isNew: isNew, heldBy)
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
        _ key: CacheKey, _ rejecting: PeerID?, at arbiter: PeerID, isNew: Bool,
        _ heldBy: @escaping @Sendable (PeerID) -> Void
    ) async throws -> ClaimResponse {
        let stream = try await dialer.open(.claim, to: arbiter)
        return try await withTaskCancellationHandler {
            var isHeld = false
            do {
                try await stream.send(
                    Peerbuild_Peer_V1_ClaimRequest.with {
                        $0.key = Data(key.digest.bytes)
                        $0.rejectedHolder = rejecting?.rawValue ?? 0
                        $0.isNew = isNew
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
