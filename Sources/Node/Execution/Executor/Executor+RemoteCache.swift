package import CacheMap
internal import Cluster
package import ClusterCache
internal import ClusterModel
package import Interfaces
internal import Scheduler
package import Solver
internal import Tasks

/// Importing results from remote caches.
extension Executor {
    /// An imported result, and whether other nodes can fetch it from this one.
    package typealias Loaded = (record: FoundRecord, isRecorded: Bool)

    private static let downloadSecondsMax = 3600.0
    /// The maximum wait for the claim's holder, in addition to the expected download time.
    private static let claimTimeout = Duration.seconds(5)

    /// Imports a step's result from a remote cache under the claim on its scoped key; returns nil if no source has it.
    ///
    /// One node may run a step while another imports it. The claim makes all nodes use the first result, so dependent
    /// steps have one key and run once. But an import that takes seconds does not wait for a run that takes minutes:
    /// `seconds` is the expected download time. A record from the cluster is used instead if it passes `accepts`.
    package func importResult(
        _ key: CacheKey, expected seconds: Double, _ progress: @escaping OperationContext.Progress,
        accepts: RecordIndex.Filter, _ load: @Sendable () async -> Loaded?
    ) async throws -> FoundRecord? {
        let timeout = Self.claimTimeout + .seconds(min(max(0, seconds), Self.downloadSecondsMax))
        func accepted(_ record: FoundRecord?) async -> FoundRecord? {
            guard let record, await accepts(record) else { return nil }
            return record
        }
        var state = ExecutionState()
        var effect = state.handle(.started)
        while true {
            switch effect {
            case .lookUp: effect = state.handle(.lookedUp(await accepted(records.local(key))))
            case .claim(let rejected):
                let reason = "waiting for another node that is running this step or importing its result"
                let response = try await WaitNotice.during(reason, progress, clock: clock) { _ in
                    await acquire(key, rejecting: rejected, for: timeout)
                }
                try Task.checkCancellation()
                guard let response else { return await load()?.record }
                switch response {
                case .granted(let claim):
                    // The record may have arrived between the coordinator's lookup and this grant.
                    return await importResult(await accepted(records.local(key)), under: claim, load)
                case .outcome(let outcome): effect = state.handle(.outcome(outcome))
                }
            case .confirm(let holder):
                effect = state.handle(.confirmed(await accepted(await confirm(key, at: holder))))
            case .take(let record): return record
            // The imported result is valid even if the step has failed on another node.
            case .fail, .runUnclaimed: return await load()?.record
            }
        }
    }

    /// Waits for the claim on a key or for another claimant's outcome; returns nil on a timeout.
    private func acquire(
        _ key: CacheKey, rejecting rejected: PeerID?, for timeout: Duration
    ) async -> ClaimResponse? {
        await withTaskGroup(of: ClaimResponse?.self) { [claims] group in
            group.addTask { try? await claims.acquire(key, rejecting: rejected, skipsSilentArbiters: true) }
            group.addTask {
                try? await clock.sleep(for: timeout)
                return nil
            }
            let first = await group.next() ?? nil
            group.cancelAll()
            if let first { return first }
            // A grant that arrives at the last moment must be returned, or it would never be released.
            return await group.next() ?? nil
        }
    }

    private func importResult(
        _ known: FoundRecord?, under claim: GrantedClaim, _ load: @Sendable () async -> Loaded?
    ) async -> FoundRecord? {
        let loaded: Loaded? = if let known { (known, isRecorded: true) } else { await load() }
        if let loaded, loaded.isRecorded {
            jobs.start { await claim.finish(.record(loaded.record)) }
        } else {
            await claim.release()
        }
        return loaded?.record
    }
}
