package import CacheMap
package import ClusterCache
internal import ClusterModel
package import Interfaces
internal import Scheduler
package import Solver
internal import Tasks

/// Results that caches outside the cluster have.
extension Executor {
    /// A loaded result, and whether other nodes can have it from here.
    package struct Loaded: Sendable {
        package var record: FoundRecord
        package var isRecorded: Bool

        package init(_ record: FoundRecord, isRecorded: Bool) {
            self.record = record
            self.isRecorded = isRecorded
        }
    }

    private static let downloadSecondsMax = 3600.0
    /// Beyond the expected time of a download, the longest wait for a node that has the claim.
    private static let claimTimeout = Duration.seconds(5)

    /// Brings the result of a step from outside the cluster, under the claim of its key; nil when nobody gives it.
    ///
    /// One node may run a step that another one loads. With the claim the first result is that of all: what is made of it
    /// has one key, and runs once. But a result that is here in seconds does not wait for a run of minutes: `seconds` is what
    /// the download is expected to take. A record of the cluster is taken instead if it passes `accepts`.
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
                    // Between the look-up of the coordinator and this grant it may have come here.
                    return await importResult(await accepted(records.local(key)), under: claim, load)
                case .outcome(let outcome): effect = state.handle(.outcome(outcome))
                }
            case .confirm(let holder):
                effect = state.handle(.confirmed(await accepted(await confirm(key, at: holder))))
            case .take(let record): return record
            // The step may have failed elsewhere: a result is a result.
            case .fail, .runUnclaimed: return await load()?.record
            }
        }
    }

    /// Waits for the right to a key, or for what somebody else makes of it, and gives up after a while.
    private func acquire(
        _ key: CacheKey, rejecting rejected: PeerID?, for timeout: Duration
    ) async -> ClaimResponse? {
        await withTaskGroup(of: ClaimResponse?.self) { [claims] group in
            group.addTask { try? await claims.acquire(key, rejecting: rejected) }
            group.addTask {
                try? await clock.sleep(for: timeout)
                return nil
            }
            let first = await group.next() ?? nil
            group.cancelAll()
            if let first { return first }
            // A grant of the last moment counts: nobody else would give it back.
            return await group.next() ?? nil
        }
    }

    private func importResult(
        _ known: FoundRecord?, under claim: GrantedClaim, _ load: @Sendable () async -> Loaded?
    ) async -> FoundRecord? {
        let loaded: Loaded? = if let known { Loaded(known, isRecorded: true) } else { await load() }
        if let loaded, loaded.isRecorded {
            await claim.finish(.record(loaded.record))
        } else {
            await claim.release()
        }
        return loaded?.record
    }
}
