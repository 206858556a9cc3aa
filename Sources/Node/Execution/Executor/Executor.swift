package import CacheMap
package import Cluster
package import ClusterCache
package import ClusterModel
internal import Foundation
package import Interfaces
internal import LLB
package import Logging
internal import OCI
internal import Scheduler
internal import Solver
internal import Synchronization
package import Tasks
internal import Telemetry
internal import Worker

/// Runs vertices on this node: it acquires the claim, fetches inputs, takes a slot, runs the operation and stores the
/// record.
///
/// The order matters. The claim comes first, so that waiting for another node's run takes no slot and pulls nothing.
/// Inputs are pulled before the slot is taken. The record is durable before it is announced.
package struct Executor: Sendable {
    /// The limit of concurrent file operations, which wait for the disk half of their time.
    private static let fileOperationsMax = 2 * CPULimit.count

    package let runner: any StepRunner
    package let layers: any LayerStore
    package let records: any RecordProvider
    package let slots: Slots
    /// The slots for file, merge and diff operations.
    ///
    /// More concurrency than disks and CPUs support would only delay other work.
    let fileSlots: Slots
    /// The cluster-wide slots of cache scopes.
    package let scopeSlots: ScopeSlots
    package let shares: NodeShares
    let claims: ClaimClient
    package let dialer: any PeerDialer
    let counters: RuntimeCounters
    package let jobs: TaskRegistry
    /// The steps that run under a claim, which other requesters can join.
    let runs = SharedRuns()
    /// Steps that have no slot yet.
    package let waiting: WaitingSteps
    /// Runs vertices on other nodes.
    package let remote: RemoteExecution
    /// The steps that keep running without a coordinator.
    let orphans: OrphanedRuns
    package let activities: Activities
    /// Evicts the steps of other coordinators during a drain.
    package let evictions = StepEvictions()
    let logger: Logger
    package let clock: any NodeClock

    package init(
        runner: any StepRunner, layers: any LayerStore, records: any RecordProvider, slots: Slots,
        claimServer: ClaimServer, dialer: any PeerDialer, clock: any NodeClock, counters: RuntimeCounters,
        shares: NodeShares = NodeShares(), waitUntilRevoked: OrphanedRuns.RevocationWait? = nil, jobs: TaskRegistry,
        logger: Logger
    ) {
        self.shares = shares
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
        scopeSlots = ScopeSlots(dialer: dialer, clock: clock)
        waiting = WaitingSteps(clock: clock)
        activities = Activities()
        orphans = OrphanedRuns(
            jobs: jobs, logger: logger, clock: clock, activities: activities, waitUntilRevoked: waitUntilRevoked)
        remote = RemoteExecution(dialer: dialer, jobs: jobs)
    }

    /// Calls `execute` in a span that is named after the step, as BuildKit does.
    package func executeInSpan(
        _ execution: StepRequest, _ observer: StepRequest.Observer
    ) async throws -> StepRequest.Outcome {
        var attributes: [String: String] = [:]
        if case .vertex(let id) = execution.requester { attributes["vertex"] = "\(id.digest)" }
        guard var span = Span.begin(execution.name, attributes) else {
            return try await execute(execution, observer)
        }
        var failure: String?
        defer { span.end(error: failure) }
        do {
            let outcome = try await span.enclosing { try await execute(execution, observer) }
            let label: String
            switch outcome {
            case .finished(_, let merged, _, _): label = merged ? "shared" : "ran"
            case .failed(let cause):
                label = "failed"
                failure = cause.message
            case .inputLost: label = "input lost"
            case .requeued, .draining, .rejected, .blocked: label = "moved"
            }
            span.attributes["peerbuild.outcome"] = label
            return outcome
        } catch {
            failure = "\(error)"
            throw error
        }
    }

    /// Runs the vertex unless a record of its key is found; waits while another node runs it.
    package func execute(_ request: StepRequest, _ observer: StepRequest.Observer) async throws -> StepRequest.Outcome {
        var restricted = request
        runner.restrict(&restricted.build)
        let execution = StepRun(restricted)
        if request.ignoresCache, request.keyInBuild == nil { return try await run(execution, observer) }
        var state = ExecutionState()
        var effect = state.handle(.started)
        while true {
            switch effect {
            case .lookUp: effect = state.handle(.lookedUp(usable(records.local(execution.scopedKey), for: execution)))
            case .claim(let rejected):
                if case .exec = execution.operation.op { runner.warmUp() }
                let response = try await Span.around("claim") {
                    try await ClaimWaiter(self, for: execution, observer).acquire(rejecting: rejected)
                }
                switch response {
                case .granted(let claim): return try await runClaimed(execution, claim, observer)
                case .outcome(let outcome): effect = state.handle(.outcome(outcome))
                }
            case .confirm(let holder):
                effect = state.handle(
                    .confirmed(usable(await confirm(execution.scopedKey, at: holder), for: execution)))
            case .take(let record): return .merged(record)
            case .fail(let failure): return .failed(failure)
            case .runUnclaimed: return try await run(execution, observer)
            }
        }
    }

    /// Returns the record of a holder, which may be this node; nil if it has none or does not respond.
    func confirm(_ key: CacheKey, at holder: PeerID) async -> FoundRecord? {
        guard holder != dialer.selfID else { return records.local(key) }
        return dialer.isLive(holder) ? await records.confirm(key, at: holder) : nil
    }

    /// Runs the step as a shared run, which continues after this caller leaves if it has other followers.
    private func runClaimed(
        _ execution: StepRun, _ claim: GrantedClaim, _ observer: StepRequest.Observer
    ) async throws -> StepRequest.Outcome {
        if let outcome = try await joined(execution, claim, observer) { return outcome }
        // A key whose arbiter has changed may run twice here, so each run has its own job.
        let name = "run \(execution.key) \(UUID())"
        let run = SharedRun(
            build: execution.build.id, abandon: { [jobs] in jobs.cancel(name) },
            orphaned: {
                [step = execution.name, build = execution.build, trace = BuildTraceContext.current] run, gracePeriod in
                BuildTraceContext.$current.withValue(trace) { orphans.keep(run, gracePeriod, step: step, of: build) }
            })
        runs.add(run, for: execution.scopedKey)
        var shared = execution
        if shared.session != nil { shared.session = run.session }
        shared.isInterrupted = { run.isInterrupted }
        // Join before starting, because a run without followers is cancelled.
        guard let number = run.join(.init(execution, observer)) else { throw CancellationError() }
        jobs.start(name, for: .current) { [shared] in await perform(shared, claim, run) }
        return try await run.outcome(for: number)
    }

    /// Joins a local run of the key that another arbiter granted; returns nil if there is none or it has no usable
    /// outcome.
    private func joined(
        _ execution: StepRun, _ claim: GrantedClaim, _ observer: StepRequest.Observer
    ) async throws -> StepRequest.Outcome? {
        guard let run = runs.run(of: execution.scopedKey) else { return nil }
        do {
            switch try await run.follow(.init(execution, observer)) {
            case .finished(let record, _, _, _) where usable(record, for: execution) != nil:
                jobs.start { await claim.finish(.record(record)) }
                return .merged(record)
            case .failed(let failure) where failure.exitCode != nil && failure.cause == .work:
                // The step would fail again, and its output has already been streamed.
                jobs.start { await claim.finish(.failed(failure)) }
                return .failed(failure)
            case .finished, .failed, .inputLost, .requeued, .draining, .rejected, .blocked, nil: return nil
            }
        } catch {
            guard Task.isCancelled else { return nil }
            await claim.release()
            throw error
        }
    }

    private func perform(_ execution: StepRun, _ granted: GrantedClaim, _ shared: SharedRun) async {
        let renewal = ClaimRenewal(claims: claims, key: execution.scopedKey, run: shared, runs: runs) { record in
            for holder in record.result.holders.nodes {
                if let known = usable(await confirm(execution.scopedKey, at: holder), for: execution) { return known }
            }
            return nil
        }
        let (result, kept) = await renewal.perform(under: granted) {
            // The step may have finished here between the coordinator's lookup and this grant.
            guard let known = usable(records.local(execution.scopedKey), for: execution) else {
                return try await run(execution, shared.observer)
            }
            return .merged(known)
        }
        let outcome: ClaimOutcome? =
            switch result {
            case .success(.finished(let record, _, _, _)): .record(record)
            case .success(.failed(let failure))
            where failure.exitCode != nil && failure.cause == .work
                && (execution.session as? SharedSession)?.hasLostAgent != true:
                .failed(failure)
            // After a missing secret, a full disk or a disconnected SSH agent, the next claimant may succeed with
            // another client or on another node.
            case .success, .failure: nil
            }
        if let outcome { return await claims.finish(kept, of: execution.scopedKey, with: outcome) }
        for claim in kept { await claim.release() }
    }

    private func run(
        _ execution: StepRun, _ observer: StepRequest.Observer
    ) async throws -> StepRequest.Outcome {
        let stats = TransferStats()
        // Pins the inputs and outputs until the outcome is known, also while GC frees space for another attempt.
        let held = LayerPins(layers)
        defer { held.release() }
        defer { if let cause = execution.starts.pendingCause { observer.interrupted(cause) } }
        return try await TransferStats.$current.withValue(stats) {
            try await runner.supervise(execution, observer) {
                do {
                    return try await run(execution, in: held, observer, stats)
                } catch let requeue as WaitingSteps.Requeued {
                    return .requeued(for: requeue.node)
                } catch let error as CacheMountError {
                    return .blocked(error)
                } catch let full as Slots.Full {
                    let text =
                        "the node's queue is full for this scope (\(full.waiting) steps wait); add nodes, or build later"
                    return .failed(VertexFailure(text, cause: .unknown))
                }
            }
        }
    }

    private func run(
        _ execution: StepRun, in held: LayerPins, _ observer: StepRequest.Observer, _ stats: TransferStats
    ) async throws -> StepRequest.Outcome {
        var execution = execution
        execution.begin(with: records.invalidations.table)
        if !records.mayHaveRootMember { execution.failedRootCalls = FailedRootCalls() }
        let lost = try await waiting.arriving(execution) {
            try await Span.around("fetch inputs") { try await runner.fetchInputs(of: &execution, in: held, observer) }
        }
        if let lost { return .inputLost(lost) }
        let ready = execution
        let prefetch: @Sendable (PeerID) async throws -> Void = { try await prefetchInputs(of: ready.request, at: $0) }
        let (outputs, seconds) = try await waiting.queueing(ready, prefetch: prefetch) { begin in
            try await inSlot(ready, observer) { share in
                try begin()
                try await runner.waitForDiskSpace(observer.progress)
                observer.started()
                let start = clock.elapsed
                let outputs = try await Span.around("run") { try await runner.run(ready, observer, share) }
                return (outputs, (clock.elapsed - start).inSeconds)
            }
        }
        _ = held.hold(outputs.layers.map(\.id))
        counters.add(\.verticesExecuted, 1)
        let record = try await record(outputs, of: execution, seconds: seconds)
        return .finished(record, merged: false, moved: stats.value, seconds: seconds)
    }

    // MARK: Records

    /// Returns the record if it is valid and derives from the same runs as the step's inputs.
    func usable(_ record: FoundRecord?, for execution: StepRun) -> FoundRecord? {
        guard let record, !record.isKeyOnly, record.result.lineage.agrees(with: execution.lineage) else { return nil }
        // A record under the build-specific key is the build's own run from before a failover.
        guard execution.commonKey == nil else { return record }
        // The coordinator has judged the inputs, but it may not have seen this record.
        if execution.operation.expires, let run = record.result.lineage[execution.key], run.id > Lineage.Run.remote,
            execution.build.expiry?.hasExpired(runEndedAt: run.id) == true
        {
            return nil
        }
        let generation = record.result.lineage[execution.key]?.generation ?? execution.generation
        return generation >= execution.generation && records.isValid(record, in: execution.build.scope) ? record : nil
    }

    /// Stores the outputs of a run with their lineage, and announces them.
    func record(_ outputs: [LayerChain?], of execution: StepRun, seconds: Double) async throws -> FoundRecord {
        let (key, now) = (execution.commonKey ?? execution.key, clock.unixNanoseconds)
        let scope = execution.build.scope
        var lineage = execution.lineage
        if let calls = execution.failedRootCalls, !calls.isEmpty { lineage.lacksRoot = true }
        lineage.add(execution.secretUse.received)
        lineage.add(execution.secretUse.receivedProducers, after: execution.revocationGeneration)
        if var run = execution.operation.run(of: key, generation: execution.generation, endedAt: now) {
            run.mountWrites = execution.starts.writes
            lineage[key] = run
            lineage.markOrigin(execution.build, at: now, after: execution.revocationGeneration)
        }
        let result = VertexResult(
            outputs: Self.settingCreationTime(outputs, at: now), holders: [.node(dialer.selfID)], lineage: lineage)
        let record = FoundRecord(canonicalKey: key, result: result, reads: execution.reads, scope: scope)
        let replacesOwn = execution.refreshes && records.local(record.scopedKey) != nil
        var stored = record
        stored.sourceMark = execution.sourceMark
        try await records.add(
            stored, key: record.scopedKey, aliases: execution.aliases.map { $0.scoped(scope) }, cost: seconds,
            name: execution.name)
        if key != execution.key {
            // Not an alias, which would lead to any current or later result of the common key, also on a replica's
            // target.
            try await records.add(record, key: execution.scopedKey, aliases: [], cost: seconds, name: execution.name)
        }
        // The coordinator publishes it when the build ends; if that node has died, anti-entropy spreads it.
        if execution.refreshes, var refresh = result.refresh(of: key, in: scope) {
            // If another node or the bucket has an earlier result, the coordinator's entry supersedes this one.
            let lasts = records.invalidations.table.needsLastingEntry(for: key, lineage, in: scope)
            refresh.isClusterLocal = !(lasts ?? replacesOwn)
            await records.invalidations.apply([refresh])
        }
        return record
    }

    /// Sets the creation time of the layers that this run produced.
    ///
    /// The time is part of the record, so an image has the same one wherever and whenever it is exported.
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

extension VertexResult {
    /// Returns the invalidation by which this result of `key` replaces all older ones for readers in `scope`.
    ///
    /// Nil if the operation has no runs.
    package func refresh(of key: CacheKey, in scope: CacheScope) -> Invalidation? {
        guard let run = lineage[key], let node = holders.nodes.first else { return nil }
        return Invalidation(
            key: key.scoped(scope), generation: run.generation, reason: .replaced(by: node), scope: scope)
    }
}
