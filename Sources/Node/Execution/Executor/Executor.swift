internal import CacheMap
internal import CacheRecords
internal import Cluster
package import ClusterCache
internal import ClusterModel
internal import Foundation
internal import GitSource
package import ImageSource
internal import Interfaces
internal import LLB
internal import Logging
internal import OCI
internal import Scheduler
internal import Solver
internal import Telemetry
package import Worker

/// Runs vertices on this node: claim, inputs, slot, operation, record.
///
/// The order matters. The claim comes first, so that waiting for somebody else's run takes no slot and pulls nothing.
/// Inputs are pulled before the slot is taken. The record is durable before anybody hears of it.
package struct Executor: Sendable {
    package let steps: ContainerExecutor
    let files: FileOperations
    package let images: RegistryImageSource
    let repositories: GitSource
    let records: RecordIndex
    let claims: Claims
    let fetcher: LayerFetcher
    package let prefetcher: Prefetcher
    let slots: Slots
    /// For operations that change files and run no step: more at once than disks and processors take would only keep
    /// everybody else waiting.
    let fileSlots: Slots
    let fitness: RuntimeHealth
    package let capabilities: LocalCapabilities
    let dialer: any PeerDialer
    let counters: RuntimeCounters
    let jobs: TaskRegistry
    /// Steps under a claim, for whoever else waits for them.
    let runs = SharedRuns()
    /// Steps that have no slot yet.
    package let waiting = WaitingSteps()
    /// Streams on which others run steps for this node.
    package let parting = DetachableStreams()
    /// Steps that go on without a home.
    package let orphans = OrphanList()
    /// Takes steps of other homes off this node.
    package let evictions = Evictions()
    let logger: Logger
    let disk: GarbageCollector
    let clock = ContinuousClock()

    /// Runs vertices on other nodes.
    package var remote: RemoteExecution { RemoteExecution(dialer: dialer, parting: parting, jobs: jobs) }

    /// Runs the vertex unless a record of its key is found; waits while another node runs it.
    package func execute(_ execution: StepRequest, _ observer: StepRequest.Observer) async throws -> StepRequest.Outcome {
        var execution = execution
        if execution.ignoresCache {
            guard let key = execution.keyInBuild else { return try await run(execution, observer) }
            (execution.key, execution.commonKey) = (key, execution.key)
        }
        let following = ClaimWaiter(claims: claims, runs: runs, remote: remote, logger: logger)
        var course = ExecutionState()
        var effect = course.handle(.begun)
        while true {
            switch effect {
            case .look: effect = course.handle(.looked(usable(records.local(execution.key), for: execution)))
            case .claim(let rejected):
                if case .exec = execution.operation.op { steps.warmUp() }
                let answer = try await Span.around("claim") {
                    try await following.acquire(for: execution, rejecting: rejected, observer)
                }
                switch answer {
                case .granted(let claim): return try await runClaimed(execution, claim, observer)
                case .outcome(let outcome): effect = course.handle(.outcome(outcome))
                }
            case .confirm(let holder):
                effect = course.handle(.confirmed(usable(await confirm(execution.key, at: holder), for: execution)))
            case .take(let record): return .finished(record, merged: true, moved: MovedBytes(), seconds: 0)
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
        _ execution: StepRequest, _ claim: Claim, _ observer: StepRequest.Observer
    ) async throws -> StepRequest.Outcome {
        if let outcome = try await joined(execution, claim, observer) { return outcome }
        // A key whose arbiter has changed may run twice here: each run has a job of its own.
        let name = "run \(execution.key) \(UUID())"
        let orphans = OrphanedRuns(jobs: jobs, logger: logger, list: orphans)
        let run = SharedRun(
            abandon: { [jobs] in jobs.cancel(name) },
            orphaned: { [step = execution.name, build = execution.build.id, scope = BuildScope.current] run, vigil in
                BuildScope.$current.withValue(scope) { orphans.keep(run, vigil, step: step, of: build.rawValue) }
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
        _ execution: StepRequest, _ claim: Claim, _ observer: StepRequest.Observer
    ) async throws -> StepRequest.Outcome? {
        guard let run = runs.run(of: execution.key) else { return nil }
        do {
            switch try await run.follow(.init(execution, observer)) {
            case .finished(let record, _, _, _) where usable(record, for: execution) != nil:
                await claim.finish(.record(record))
                return .finished(record, merged: true, moved: MovedBytes(), seconds: 0)
            case .failed(let failure) where failure.exitCode != nil && failure.blame == .work:
                // It would fail again, and has shown its output.
                await claim.finish(.failed(failure))
                return .failed(failure)
            case .finished, .failed, .inputLost, .givenBack, .rejected, nil: return nil
            }
        } catch {
            guard Task.isCancelled else { return nil }
            await claim.release()
            throw error
        }
    }

    private func perform(_ execution: StepRequest, _ granted: Claim, _ shared: SharedRun) async {
        let keeping = ClaimRenewal(claims: claims, key: execution.key, run: shared, runs: runs) { record in
            for holder in record.result.holders {
                if let known = usable(await confirm(execution.key, at: holder), for: execution) { return known }
            }
            return nil
        }
        let (result, kept) = await keeping.carryOut(under: granted) {
            // Between the look-up of the home node and this grant somebody may have finished it here.
            guard let known = usable(records.local(execution.key), for: execution) else {
                return try await run(execution, shared.observer)
            }
            return .finished(known, merged: true, moved: MovedBytes(), seconds: 0)
        }
        let told: ClaimOutcome? =
            switch result {
            case .success(.finished(let record, _, _, _)): .record(record)
            case .success(.failed(let failure))
            where failure.exitCode != nil && failure.blame == .work
                && (execution.session as? SharedSession)?.hasLostAgent != true:
                .failed(failure)
            // A missing secret, a full disk, a client that has gone with its agent: it may go well for the next in line,
            // with another client or elsewhere.
            case .success, .failure: nil
            }
        for claim in kept {
            if let told { await claim.finish(told) } else { await claim.release() }
        }
    }

    private func run(
        _ execution: StepRequest, _ observer: StepRequest.Observer
    ) async throws -> StepRequest.Outcome {
        guard await capabilities.admits(execution, awaitsProbe: !dialer.livePeers.isEmpty) else { return rejection }
        let admitted = clock.now
        let tally = TransferStats()
        // What it reads and makes: until its outcome is there, also while room is made for another attempt.
        let held = LayerPins(fetcher.snapshots)
        defer { held.release() }
        return try await TransferStats.$current.withValue(tally) {
            do {
                return try await CorruptDataError.retrying { _ in
                    try await disk.retryingOnDiskFull(observer.progress) {
                        do { return try await run(execution, in: held, observer, tally) } catch let move as WaitingSteps.GivenBack {
                            return .givenBack(for: move.node)
                        }
                    }
                }
            } catch let error as CancellationError {
                throw error
            } catch let full as Slots.Full {
                let text =
                    "\(full.waiting) steps wait at this node already, which takes no more; add nodes, or build later"
                return .failed(VertexFailure(text, blame: .unknown))
            } catch {
                try Task.checkCancellation()
                if await capabilities.lostNetwork(during: execution, since: admitted, error) { return rejection }
                return .failed(await failure(error, of: execution))
            }
        }
    }

    private var rejection: StepRequest.Outcome { .rejected(capabilities.node.capabilities) }

    /// A failure with whose fault it is: what the error leaves open an empty container tells.
    private func failure(_ error: any Error, of execution: StepRequest) async -> VertexFailure {
        var failure = VertexFailure("\(error)", exitCode: (error as? OperationError)?.exitCode, blame: FailureCause(of: error))
        execution.leftovers?.add(to: &failure, holder: dialer.selfID)
        if await disk.isOutOfSpace(error) {
            failure.message += "; without what it wrote, \(await disk.diskUsageSummary)"
        }
        guard failure.blame != .work, !failure.blame.isMissingCapability else { return failure }
        let lack = await fitness.check()
        guard failure.blame == .unknown, case .exec(let step) = execution.operation.op else { return failure }
        if let lack {
            failure.blame = .node(lack.fault)
        } else if case OperationError.notStarted = error, execution.resources == nil, step.network == .unset,
            step.security == .sandbox
        {
            // The same container runs with another program in it.
            failure.blame = .work
        }
        return failure
    }

    private func run(
        _ execution: StepRequest, in held: LayerPins, _ observer: StepRequest.Observer, _ tally: TransferStats
    ) async throws -> StepRequest.Outcome {
        // A device may be sought at many nodes, which need no inputs to say that they lack it.
        if case .exec(let step) = execution.operation.op {
            try steps.checkDevices(
                of: step, entitlements: execution.build.entitlements, required: execution.constraints.devices)
        }
        var execution = execution
        // Before the step reads anything: an invalidation that arrives later applies to this run too.
        if !execution.refreshes {
            execution.generation = max(
                execution.generation, records.invalidations.table[execution.key]?.generation ?? 0)
        }
        let lost = try await waiting.arriving(execution) {
            try await Span.around("fetch inputs") { try await fetchInputs(of: &execution, in: held, observer, tally) }
        }
        if let lost { return .inputLost(lost) }
        let ready = execution
        let (outputs, seconds) = try await inQueue(ready, observer) { share in
            try await WaitNotice.during(
                "waiting for room on the disk of \(dialer.name(of: dialer.selfID))", observer.progress
            ) { _ in await disk.reclaimSpace() }
            observer.started()
            let start = clock.now
            let outputs = try await Span.around("run") {
                try await fetcher.integrity.reading(
                    ready.inputs.flatMap(\.chain.layers), for: [ready.key, ready.commonKey].compactMap(\.self),
                    verifyingContextsOf: ready.ignoresCache ? ready.build.id : nil
                ) { try await operate(ready, observer, share) }
            }
            return (outputs, (clock.now - start).inSeconds)
        }
        _ = held.hold(outputs.layers.map(\.id))
        counters.add(\.verticesExecuted, 1)
        let record = try await record(outputs, of: execution, seconds: seconds)
        return .finished(record, merged: false, moved: tally.value, seconds: seconds)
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

    /// Carries out the operation on inputs that are on this node.
    private func operate(
        _ execution: StepRequest, _ observer: StepRequest.Observer, _ share: StepResourceOptions
    ) async throws -> [LayerChain?] {
        var context = OperationContext(
            session: execution.session, build: execution.build, log: observer.log,
            progress: observer.progress)
        context.ignoresCache = execution.refreshes
        context.resetMounts = execution.resetMounts
        context.leaveBehind = execution.leftovers?.taker
        context.diskLimit = await disk.stepLimit
        let inputs = execution.inputs.map(\.chain)
        let operation = execution.operation
        switch operation.op {
        case .exec(let exec):
            observer.beginAttempt(on: dialer.selfID, named: dialer.name(of: dialer.selfID))
            return try await steps.execute(
                exec, platform: operation.hasPlatform ? operation.platform : nil, resources: execution.resources,
                inputs: inputs, context: context, share: share)
        case .file(let file): return try await files.execute(file, inputs: inputs, context: context)
        case .merge(let merge):
            return [try await MergeOperation.execute(merge, inputs: inputs, snapshots: fetcher.snapshots)]
        case .diff(let diff):
            return [try await DiffOperation.execute(diff, inputs: inputs, snapshots: fetcher.snapshots)]
        case .source(let source) where source.identifier.hasPrefix("git://"):
            return [try await repository(source, context)]
        case .source(let source): return [try await image(source, operation, context)]
        case .passthrough(let passthrough): return passthrough.outputs.map { inputs[Int($0)] }
        case .build, nil:
            throw OperationError.unsupported("the op \"\(execution.name)\" is of a kind that nodes do not run")
        }
    }

    private func repository(_ source: Pb_SourceOp, _ context: OperationContext) async throws -> LayerChain {
        let request = try GitRequest(identifier: source.identifier, attributes: source.attrs)
        guard let revision = GitRevision(foundIn: source.attrs) else {
            throw OperationError.unsupported("source \"\(source.identifier)\" came without its commit")
        }
        let chain = try await repositories.tree(request, revision, context: context)
        records.recordUse(of: chain, .gitSource, "git snapshot for \(request.remote.shownURL)#\(request.ref)")
        return chain
    }

    private func image(
        _ source: Pb_SourceOp, _ operation: Pb_Op, _ context: OperationContext
    ) async throws -> LayerChain {
        let prefix = "docker-image://"
        guard source.identifier.hasPrefix(prefix) else {
            throw OperationError.unsupported("source \"\(source.identifier)\" is read at the home node only")
        }
        let platform =
            operation.hasPlatform && !operation.platform.architecture.isEmpty ? Platform(operation.platform) : .host
        return try await images.fetch(
            try Reference(parsing: String(source.identifier.dropFirst(prefix.count))), platform: platform,
            attributes: try ImageAttributes(attributes: source.attrs), credentials: SessionCredentials(context.session),
            isAuthorized: true, progress: context.progress)
    }

    /// Brings here what the step reads; the index of an input that nobody gives any more, if there is one.
    private func fetchInputs(
        of execution: inout StepRequest, in held: LayerPins, _ observer: StepRequest.Observer, _ tally: TransferStats
    ) async throws -> Int? {
        let reads = InputDependency.reads(of: execution.operation, inputs: execution.inputs.count)
        var aside: [SnapshotSelection] = []
        for (index, input) in execution.inputs.enumerated() {
            do {
                let reading = SnapshotSelection(tree: input, selections: reads[index])
                aside += await prefetcher.preempt(to: input.chain.layers.map(\.id))
                tally.add(prefetcher.takeStats(input.chain))
                execution.inputs[index].chain = try await WaitNotice.during(
                    "fetching the step's inputs from other nodes", observer.progress
                ) { _ in try await fetcher.hold(reading, in: held) }
            } catch let error as LayersUnavailable {
                logger.warning("an input is lost", metadata: ["step": "\(execution.name)", "error": "\(error)"])
                prefetcher.add(aside)
                return index
            }
        }
        prefetcher.add(aside + execution.prefetch)
        return nil
    }

    /// Says when the layers that this run made were made.
    ///
    /// The time is part of the record, so that an image has the same one wherever and whenever it is exported.
    static func dated(_ outputs: [LayerChain?], at time: Int64) -> [LayerChain?] {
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
