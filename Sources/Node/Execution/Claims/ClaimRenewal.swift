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

    private enum Part: Sendable {
        case work(Result<StepRequest.Outcome, any Error>)
        /// The claims as they are in the end, and what another node has made of the key meanwhile.
        case claims([Claim], FoundRecord?)
    }

    let claims: Claims
    let key: CacheKey
    let run: SharedRun
    let runs: SharedRuns
    /// How often the run looks for a new arbiter; the end of an old one is noticed at once.
    var lookPeriod = Duration.seconds(1)
    /// A record as one of its holders has it now; nil when none does.
    let confirm: @Sendable (FoundRecord) async -> FoundRecord?

    /// Does `work` under a claim; returns how it ended, and the claims that the run has then, which are to be ended.
    ///
    /// If another node has made the result meanwhile, as this one hung or was cut off, `work` ends, and that result counts.
    /// All who wait for the run hear the outcome before any arbiter does, which may take longer.
    func carryOut(
        under claim: Claim, _ work: @escaping @Sendable () async throws -> StepRequest.Outcome
    ) async -> (result: Result<StepRequest.Outcome, any Error>, claims: [Claim]) {
        await withTaskGroup(of: Part.self) { group in
            group.addTask {
                do { return .work(.success(try await work())) } catch { return .work(.failure(error)) }
            }
            group.addTask { await keeping(claim) }
            var (result, kept): (Result<StepRequest.Outcome, any Error>?, [Claim]) = (nil, [])
            for await part in group {
                switch part {
                case .work(let outcome): result = result ?? outcome
                case .claims(let claims, let record):
                    kept = claims
                    if let record {
                        result = result ?? .success(.finished(record, merged: true, moved: TransferredBytes(), seconds: 0))
                    }
                }
                guard let result else { continue }
                group.cancelAll()
                runs.remove(run, for: key)
                run.end(result)
            }
            return (result ?? .failure(CancellationError()), kept)
        }
    }

    /// Tells arbiters of the run until this task is cancelled, or another node has made the result.
    private func keeping(_ first: Claim) async -> Part {
        let (signals, signal) = AsyncStream.makeStream(of: Void.self, bufferingPolicy: .bufferingNewest(1))
        let forgotten = Forgotten(signal)
        return await withTaskGroup(of: Void.self) { group in
            defer { group.cancelAll() }
            group.addTask { while (try? await claims.dialer.clock.sleep(for: lookPeriod)) != nil { signal.yield() } }
            group.addTask { await forgotten.watch(first, 0) }
            var (kept, count) = ([0: first], 1)
            for await _ in signals {
                for number in forgotten.take() { await kept.removeValue(forKey: number)?.release() }
                guard count < Self.claimsMax else { continue }
                switch await tell(besides: kept.values.compactMap(\.arbiter)) {
                case .granted(let claim):
                    kept[count] = claim
                    group.addTask { [count] in await forgotten.watch(claim, count) }
                    count += 1
                case .outcome(.record(let record)): return .claims(kept.sorted { $0.key < $1.key }.map(\.value), record)
                case .outcome(.failed), nil: continue
                }
            }
            return .claims(kept.sorted { $0.key < $1.key }.map(\.value), nil)
        }
    }

    /// Claims the key at the node that arbitrates it now; nil when the run is `known` there, or nobody answers.
    private func tell(besides known: [PeerID]) async -> ClaimAnswer? {
        let dialer = claims.dialer
        var search = ClaimSearch(key: key, claimant: dialer.selfID)
        var effect = search.handle(.started(members: dialer.livePeers.map(\.id)))
        var (rejected, rejections): (PeerID?, Int) = (nil, 0)
        while case .ask(let arbiter) = effect, !known.contains(arbiter), !Task.isCancelled {
            let answer = try? await claims.acquire(key, rejected, from: arbiter) { [run, own = dialer.selfID] holder in
                // The arbiter may see the end of this node's old claim a moment later.
                if holder != own { run.superseded() }
            }
            switch answer {
            case .outcome(.record(let record)):
                if let there = await confirm(record) { return .outcome(.record(there)) }
                // What it remembers is gone.
                (rejected, rejections) = (record.result.holders.first, rejections + 1)
                guard rejections < ExecutionState.rejectionsMax else { return nil }
            case .granted, .outcome(.failed): return answer
            case nil: effect = search.handle(.unanswered(members: dialer.livePeers.map(\.id)))
            }
        }
        return nil
    }
}

/// Claims whose arbiters have lost sight of this node, by number.
private final class Forgotten: Sendable {
    private let numbers = Mutex<[Int]>([])
    private let signal: AsyncStream<Void>.Continuation

    init(_ signal: AsyncStream<Void>.Continuation) { self.signal = signal }

    /// Notes when the claim is forgotten; returns then, or when the task is cancelled.
    func watch(_ claim: Claim, _ number: Int) async {
        guard await claim.isForgotten() else { return }
        numbers.withLock { $0.append(number) }
        signal.yield()
    }

    func take() -> [Int] { numbers.withLock { exchange(&$0, with: []) } }
}
