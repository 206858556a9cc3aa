internal import CacheMap
internal import Cluster
internal import ClusterModel
internal import Gossip
internal import Interfaces
internal import Scheduler
internal import Solver
internal import Synchronization
internal import Tasks

/// Renews a run's claim at whichever node arbitrates its key, for as long as the run lasts.
///
/// An arbiter that dies forgets who holds the key, and one that joins or returns never knew. Renewal lets a build that
/// needs the key join this run instead of starting another one. This matters most for a build that fails over after its
/// coordinator, which was also the arbiter, has died. The run is also claimed at the arbiter's successor, to which other
/// claimants turn when the arbiter is silent.
struct ClaimRenewal: Sendable {
    /// The maximum number of claims per run; beyond it, the run continues with those that it has.
    private static let claimsMax = 64

    /// The delay of the claim at the successor, which short steps save; less than `PeerClient.silenceTimeout`.
    private static let successorDelay = Duration.milliseconds(200)

    private enum Event: Sendable {
        case work(Result<StepRequest.Outcome, any Error>)
        /// The final claims, and the result that another node has produced meanwhile, if any.
        case claims([GrantedClaim], FoundRecord?)
    }

    let claims: ClaimClient
    let key: CacheKey
    let run: SharedRun
    let runs: SharedRuns
    /// The interval at which the run checks for a new arbiter.
    ///
    /// The loss of an old one is noticed at once.
    var pollInterval = Duration.seconds(1)
    /// Returns a record as one of its holders currently has it; nil if none does.
    let confirm: @Sendable (FoundRecord) async -> FoundRecord?

    /// Runs `work` under a claim; returns its result and the run's claims, which the caller must finish or release.
    ///
    /// If another node has produced the result while this one was hung or partitioned, `work` is cancelled and that
    /// result is used. The run's followers receive the outcome before any arbiter, because reporting to arbiters may
    /// take longer.
    func perform(
        under claim: GrantedClaim, _ work: @escaping @Sendable () async throws -> StepRequest.Outcome
    ) async -> (result: Result<StepRequest.Outcome, any Error>, claims: [GrantedClaim]) {
        await withTaskGroup(of: Event.self) { group in
            group.addTask {
                do { return .work(.success(try await work())) } catch { return .work(.failure(error)) }
            }
            group.addTask { await renew(claim) }
            var (result, held): (Result<StepRequest.Outcome, any Error>?, [GrantedClaim]) = (nil, [])
            for await event in group {
                switch event {
                case .work(let outcome): result = result ?? outcome
                case .claims(let claims, let record):
                    held = claims
                    if let record { result = result ?? .success(.merged(record)) }
                }
                guard let result else { continue }
                group.cancelAll()
                runs.remove(run, for: key)
                run.end(result)
            }
            return (result ?? .failure(CancellationError()), held)
        }
    }

    /// Renews the claim until this task is cancelled or another node has produced the result.
    private func renew(_ first: GrantedClaim) async -> Event {
        let (signals, signal) = AsyncStream.makeStream(of: Void.self, bufferingPolicy: .bufferingNewest(1))
        // The numbers of the claims whose arbiters have lost their connection to this node.
        let lost = Mutex<[Int]>([])
        let watch: @Sendable (GrantedClaim, Int) async -> Void = { claim, number in
            guard await claim.waitUntilLost() else { return }
            lost.withLock { $0.append(number) }
            signal.yield()
        }
        return await withTaskGroup(of: Void.self) { group in
            defer { group.cancelAll() }
            group.addTask {
                // An arbiter that was skipped must find this claim as soon as it continues.
                if first.arbiter != claims.arbiters(of: key).first { signal.yield() }
                var delay = min(pollInterval, Self.successorDelay)
                while (try? await claims.dialer.clock.sleep(for: delay)) != nil {
                    signal.yield()
                    delay = pollInterval
                }
            }
            group.addTask { await watch(first, 0) }
            var (held, count) = ([0: first], 1)
            for await _ in signals {
                let numbers = lost.withLock { exchange(&$0, with: []) }
                for number in numbers { await held.removeValue(forKey: number)?.release() }
                guard count < Self.claimsMax else { continue }
                switch await claimAtCurrentArbiter(besides: held.values.compactMap(\.arbiter)) {
                case .granted(let claim):
                    held[count] = claim
                    group.addTask { [count] in await watch(claim, count) }
                    count += 1
                case .outcome(.record(let record)): return .claims(held.sorted { $0.key < $1.key }.map(\.value), record)
                case .outcome(.failed), nil: continue
                }
            }
            return .claims(held.sorted { $0.key < $1.key }.map(\.value), nil)
        }
    }

    /// Claims the key at its current arbiter, or if that is one of `known` at its successor.
    ///
    /// Returns nil if both are known, or if no arbiter responds.
    private func claimAtCurrentArbiter(besides known: [PeerID]) async -> ClaimResponse? {
        var search = ClaimSearch(key: key, claimant: claims.dialer.selfID)
        var asked = known
        while let arbiter = search.nextArbiter(among: claims.dialer.livePeerIDs), !known.contains(arbiter) {
            if let response = await claim(at: arbiter) { return response }
            asked.append(arbiter)
        }
        guard let successor = claims.arbiters(of: key).last, !asked.contains(successor) else { return nil }
        return await claim(at: successor)
    }

    /// Returns one arbiter's response; nil if it gives none, or only results that no longer exist.
    private func claim(at arbiter: PeerID) async -> ClaimResponse? {
        var rejected: PeerID?
        for _ in 0..<ExecutionState.rejectionsMax where !Task.isCancelled {
            let response = try? await claims.acquire(key, rejected, from: arbiter) {
                [run, own = claims.dialer.selfID] holder in
                // The arbiter may notice the end of this node's old claim slightly later.
                if holder != own { run.superseded() }
            }
            guard case .outcome(.record(let record)) = response else { return response }
            if let confirmed = await confirm(record) { return .outcome(.record(confirmed)) }
            rejected = record.result.holders.nodes.first
        }
        return nil
    }
}
