internal import CacheMap
internal import ClusterModel
internal import Gossip
internal import Cluster
internal import Interfaces
internal import Scheduler
internal import Solver
internal import Synchronization
internal import Tasks

/// Keeps a run known to whoever arbitrates its key, for as long as it lasts.
///
/// An arbiter that dies forgets who has the key, and one that joins or comes back never knew. It is told, so that a build
/// that wants the key joins this run instead of beginning another: above all one that comes back after its home, which was
/// the arbiter, has died.
struct ClaimRenewal: Sendable {
    /// Claims of one run; beyond it, it goes on with those that it has.
    private static let claimsMax = 64

    private enum Event: Sendable {
        case work(Result<StepRequest.Outcome, any Error>)
        /// The claims as they are in the end, and what another node has made of the key meanwhile.
        case claims([GrantedClaim], FoundRecord?)
    }

    let claims: ClaimClient
    let key: CacheKey
    let run: SharedRun
    let runs: SharedRuns
    /// How often the run looks for a new arbiter; the end of an old one is noticed at once.
    var pollInterval = Duration.seconds(1)
    /// A record as one of its holders has it now; nil when none does.
    let confirm: @Sendable (FoundRecord) async -> FoundRecord?

    /// Does `work` under a claim; returns how it ended, and the claims that the run has then, which are to be ended.
    ///
    /// If another node has made the result meanwhile, as this one hung or was cut off, `work` ends, and that result counts.
    /// All who wait for the run hear the outcome before any arbiter does, which may take longer.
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
                    if let record {
                        result = result ?? .success(.finished(record, merged: true, moved: TransferredBytes(), seconds: 0))
                    }
                }
                guard let result else { continue }
                group.cancelAll()
                runs.remove(run, for: key)
                run.end(result)
            }
            return (result ?? .failure(CancellationError()), held)
        }
    }

    /// Tells arbiters of the run until this task is cancelled, or another node has made the result.
    private func renew(_ first: GrantedClaim) async -> Event {
        let (signals, signal) = AsyncStream.makeStream(of: Void.self, bufferingPolicy: .bufferingNewest(1))
        let lostClaims = LostClaims(signal)
        return await withTaskGroup(of: Void.self) { group in
            defer { group.cancelAll() }
            group.addTask { while (try? await claims.dialer.clock.sleep(for: pollInterval)) != nil { signal.yield() } }
            group.addTask { await lostClaims.watch(first, 0) }
            var (held, count) = ([0: first], 1)
            for await _ in signals {
                for number in lostClaims.take() { await held.removeValue(forKey: number)?.release() }
                guard count < Self.claimsMax else { continue }
                switch await claimAtCurrentArbiter(besides: held.values.compactMap(\.arbiter)) {
                case .granted(let claim):
                    held[count] = claim
                    group.addTask { [count] in await lostClaims.watch(claim, count) }
                    count += 1
                case .outcome(.record(let record)): return .claims(held.sorted { $0.key < $1.key }.map(\.value), record)
                case .outcome(.failed), nil: continue
                }
            }
            return .claims(held.sorted { $0.key < $1.key }.map(\.value), nil)
        }
    }

    /// Claims the key at the node that arbitrates it now; nil when the run is `known` there, or nobody answers.
    private func claimAtCurrentArbiter(besides known: [PeerID]) async -> ClaimResponse? {
        let dialer = claims.dialer
        var search = ClaimSearch(key: key, claimant: dialer.selfID)
        var effect = search.handle(.started(members: dialer.livePeers.map(\.id)))
        var (rejected, rejections): (PeerID?, Int) = (nil, 0)
        while case .ask(let arbiter) = effect, !known.contains(arbiter), !Task.isCancelled {
            let response = try? await claims.acquire(key, rejected, from: arbiter) { [run, own = dialer.selfID] holder in
                // The arbiter may see the end of this node's old claim a moment later.
                if holder != own { run.superseded() }
            }
            switch response {
            case .outcome(.record(let record)):
                if let confirmed = await confirm(record) { return .outcome(.record(confirmed)) }
                // What it remembers is gone.
                (rejected, rejections) = (record.result.holders.first, rejections + 1)
                guard rejections < ExecutionState.rejectionsMax else { return nil }
            case .granted, .outcome(.failed): return response
            case nil: effect = search.handle(.unanswered(members: dialer.livePeers.map(\.id)))
            }
        }
        return nil
    }
}

/// Claims whose arbiters have lost sight of this node, by number.
private final class LostClaims: Sendable {
    private let numbers = Mutex<[Int]>([])
    private let signal: AsyncStream<Void>.Continuation

    init(_ signal: AsyncStream<Void>.Continuation) { self.signal = signal }

    /// Notes when the claim is forgotten; returns then, or when the task is cancelled.
    func watch(_ claim: GrantedClaim, _ number: Int) async {
        guard await claim.waitUntilLost() else { return }
        numbers.withLock { $0.append(number) }
        signal.yield()
    }

    func take() -> [Int] { numbers.withLock { exchange(&$0, with: []) } }
}
