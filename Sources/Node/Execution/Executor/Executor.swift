internal import CacheMap
package import Cluster
package import ClusterCache
internal import ClusterModel
internal import Foundation
internal import Interfaces
internal import LLB
package import Logging
internal import OCI
internal import Scheduler
internal import Solver
package import Tasks
internal import Telemetry
internal import Worker

/// Runs vertices on this node: claim, inputs, slot, operation, record.
///
/// The order matters. The claim comes first, so that waiting for somebody else's run takes no slot and pulls nothing.
/// Inputs are pulled before the slot is taken. The record is durable before anybody hears of it.
package struct Executor: Sendable {
    /// The limit of concurrent file operations, which wait for the disk half of their time.
    private static let fileOperationsMax = 2 * CPULimit.count

    package let runner: any StepRunner
    package let layers: any LayerStore
    package let records: any RecordProvider
    package let slots: Slots
    /// For operations that change files and run no step: more at once than disks and processors take would only keep
    /// everybody else waiting.
    let fileSlots: Slots
    let claims: ClaimClient
    let dialer: any PeerDialer
    let counters: RuntimeCounters
    let jobs: TaskRegistry
    /// Steps under a claim, for whoever else waits for them.
    let runs = SharedRuns()
    /// Steps that have no slot yet.
    package let waiting: WaitingSteps
    /// Streams on which others run steps for this node.
    package let detachableStreams = DetachableStreams()
    /// Steps that go on without a home.
    package let orphans = OrphanList()
    /// Takes steps of other homes off this node.
    package let evictions = Evictions()
    let logger: Logger
    let clock: any NodeClock

    package init(
        runner: any StepRunner, layers: any LayerStore, records: any RecordProvider, slots: Slots,
        claimServer: ClaimServer, dialer: any PeerDialer, clock: any NodeClock, counters: RuntimeCounters,
        jobs: TaskRegistry, logger: Logger
    ) {
        self.runner = runner
        self.layers = layers
        self.records = records
        self.slots = slots
        self.dialer = dialer
        self.clock = clock
        self.counters = counters
        self.jobs = jobs
        self.logger = logger
        claims = ClaimClient(claimServer: claimServer, dialer: dialer, logger: logger)
        fileSlots = Slots(
            count: Self.fileOperationsMax, spare: SlotQueue.spareSlots(beside: Self.fileOperationsMax), clock: clock)
        waiting = WaitingSteps(clock: clock)
    }

    /// Runs vertices on other nodes.
    package var remote: RemoteExecution { RemoteExecution(dialer: dialer, detachableStreams: detachableStreams, jobs: jobs) }

    /// Runs the vertex unless a record of its key is found; waits while another node runs it.
    package func execute(_ execution: StepRequest, _ observer: StepRequest.Observer) async throws -> StepRequest.Outcome {
        var execution = execution
        if execution.ignoresCache {
            guard let key = execution.keyInBuild else { return try await run(execution, observer) }
            (execution.key, execution.commonKey) = (key, execution.key)
        }
        let waiter = ClaimWaiter(claims: claims, runs: runs, remote: remote, logger: logger)
        var state = ExecutionState()
        var effect = state.handle(.started)
        while true {
            switch effect {
            case .lookUp: effect = state.handle(.lookedUp(usable(records.local(execution.key), for: execution)))
            case .claim(let rejected):
                if case .exec = execution.operation.op { runner.warmUp() }
                let response = try await Span.around("claim") {
                    try await waiter.acquire(for: execution, rejecting: rejected, observer)
                }
                switch response {
                case .granted(let claim): return try await runClaimed(execution, claim, observer)
                case .outcome(let outcome): effect = state.handle(.outcome(outcome))
                }
            case .confirm(let holder):
                effect = state.handle(.confirmed(usable(await confirm(execution.key, at: holder), for: execution)))
            case .take(let record): return .finished(record, merged: true, moved: TransferredBytes(), seconds: 0)
            case .fail(let failure): return .failed(failure)
            case .runUnclaimed: return try await run(execution, observer)
            }
        }
    }

    /// The record that a holder has, which may be this node; nil when it has none or does not answer.
    func confirm(_ key: CacheKey, at holder: PeerID) async -> FoundRecord? {
        guard holder != dialer.selfID else { return records.local(key) }
        return dialer.isLive(holder) ? await records.confirm(key, at: holder) : nil
    }

    /// Runs the step for all who wait for it or will: it goes on when this caller leaves and another is there.
    private func runClaimed(
        _ execution: StepRequest, _ claim: GrantedClaim, _ observer: StepRequest.Observer
    ) async throws -> StepRequest.Outcome {
        if let outcome = try await joined(execution, claim, observer) { return outcome }
        // A key whose arbiter has changed may run twice here: each run has a job of its own.
        let name = "run \(execution.key) \(UUID())"
        let orphans = OrphanedRuns(jobs: jobs, logger: logger, clock: clock, list: orphans)
        let run = SharedRun(
            abandon: { [jobs] in jobs.cancel(name) },
            orphaned: { [step = execution.name, build = execution.build.id, scope = BuildScope.current] run, gracePeriod in
                BuildScope.$current.withValue(scope) { orphans.keep(run, gracePeriod, step: step, of: build.rawValue) }
            })
        runs.add(run, for: execution.key)
        var shared = execution
        if shared.session != nil { shared.session = run.session }
        // Before it begins: a run without followers is stopped.
        guard let number = run.join(.init(execution, observer)) else { throw CancellationError() }
        jobs.start(name, for: .current) { [shared] in await perform(shared, claim, run) }
        return try await run.outcome(for: number)
    }

    /// What came of a run of the key that is here already, as another arbiter had given it; nil when there is none, or it
    /// made nothing.
    private func joined(
        _ execution: StepRequest, _ claim: GrantedClaim, _ observer: StepRequest.Observer
    ) async throws -> StepRequest.Outcome? {
        guard let run = runs.run(of: execution.key) else { return nil }
        do {
            switch try await run.follow(.init(execution, observer)) {
            case .finished(let record, _, _, _) where usable(record, for: execution) != nil:
                await claim.finish(.record(record))
                return .finished(record, merged: true, moved: TransferredBytes(), seconds: 0)
            case .failed(let failure) where failure.exitCode != nil && failure.cause == .work:
                // It would fail again, and has shown its output.
                await claim.finish(.failed(failure))
                return .failed(failure)
            case .finished, .failed, .inputLost, .requeued, .rejected, nil: return nil
            }
        } catch {
            guard Task.isCancelled else { return nil }
            await claim.release()
            throw error
        }
    }

    private func perform(_ execution: StepRequest, _ granted: GrantedClaim, _ shared: SharedRun) async {
        let renewal = ClaimRenewal(claims: claims, key: execution.key, run: shared, runs: runs) { record in
            for holder in record.result.holders {
                if let known = usable(await confirm(execution.key, at: holder), for: execution) { return known }
            }
            return nil
        }
        let (result, kept) = await renewal.perform(under: granted) {
            // Between the look-up of the home node and this grant somebody may have finished it here.
            guard let known = usable(records.local(execution.key), for: execution) else {
                return try await run(execution, shared.observer)
            }
            return .finished(known, merged: true, moved: TransferredBytes(), seconds: 0)
        }
        let outcome: ClaimOutcome? =
            switch result {
            case .success(.finished(let record, _, _, _)): .record(record)
            case .success(.failed(let failure))
            where failure.exitCode != nil && failure.cause == .work
                && (execution.session as? SharedSession)?.hasLostAgent != true:
                .failed(failure)
            // A missing secret, a full disk, a client that has gone with its agent: it may go well for the next in line,
            // with another client or elsewhere.
            case .success, .failure: nil
            }
        for claim in kept {
            if let outcome { await claim.finish(outcome) } else { await claim.release() }
        }
    }

    private func run(
        _ execution: StepRequest, _ observer: StepRequest.Observer
    ) async throws -> StepRequest.Outcome {
        let stats = TransferStats()
        // Pins the inputs and outputs until the outcome is known, also while GC frees space for another attempt.
        let held = LayerPins(layers)
        defer { held.release() }
        return try await TransferStats.$current.withValue(stats) {
            try await runner.supervise(execution, observer) {
                do {
                    return try await run(execution, in: held, observer, stats)
                } catch let requeue as WaitingSteps.Requeued {
                    return .requeued(for: requeue.node)
                } catch let full as Slots.Full {
                    let text = "the node's queue is full (\(full.waiting) steps); add nodes, or build later"
                    return .failed(VertexFailure(text, cause: .unknown))
                }
            }
        }
    }

    private func run(
        _ execution: StepRequest, in held: LayerPins, _ observer: StepRequest.Observer, _ stats: TransferStats
    ) async throws -> StepRequest.Outcome {
        var execution = execution
        // Before the step reads anything: an invalidation that arrives later applies to this run too.
        if !execution.refreshes {
            execution.generation = max(
                execution.generation, records.invalidations.table[execution.key]?.generation ?? 0)
        }
        let lost = try await waiting.arriving(execution) {
            try await Span.around("fetch inputs") { try await runner.fetchInputs(of: &execution, in: held, observer) }
        }
        if let lost { return .inputLost(lost) }
        let ready = execution
        let (outputs, seconds) = try await inQueue(ready, observer) { share in
            try await runner.waitForDiskSpace(observer.progress)
            observer.started()
            let start = clock.elapsed
            let outputs = try await Span.around("run") { try await runner.run(ready, observer, share) }
            return (outputs, (clock.elapsed - start).inSeconds)
        }
        _ = held.hold(outputs.layers.map(\.id))
        counters.add(\.verticesExecuted, 1)
        let record = try await record(outputs, of: execution, seconds: seconds)
        return .finished(record, merged: false, moved: stats.value, seconds: seconds)
    }

    /// Runs `body` in a slot, unless the step is given back while it waits for one.
    private func inQueue<T: Sendable>(
        _ execution: StepRequest, _ observer: StepRequest.Observer,
        _ body: @escaping @Sendable (StepResourceOptions) async throws -> T
    ) async throws -> T {
        try await waiting.queueing(execution) { begin in
            try await inSlot(execution, observer) { share in
                try begin()
                return try await body(share)
            }
        }
    }

    /// Says when the layers that this run made were made.
    ///
    /// The time is part of the record, so that an image has the same one wherever and whenever it is exported.
    static func settingCreationTime(_ outputs: [LayerChain?], at time: Int64) -> [LayerChain?] {
        outputs.map { chain in
            guard var chain else { return nil }
            for index in chain.layers.indices
            where chain.layers[index].created == nil && chain.layers[index].blob == nil {
                chain.layers[index].created = time
            }
            return chain
        }
    }
}
