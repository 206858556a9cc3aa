internal import Authorization
internal import CacheMap
internal import CacheRecords
package import Cluster
package import ClusterCache
package import ClusterModel
internal import Files
package import GitSource
package import ImageSource
package import Interfaces
internal import LLB
package import Logging
internal import OCI
package import Scheduler
internal import Snapshots
package import Solver
package import Tasks
package import Worker

/// Runs steps with this node's containers, file operations and sources.
package struct WorkerStepRunner: StepRunner {
    package let steps: ContainerExecutor
    let files: FileOperations
    let images: RegistryImageSource
    let repositories: GitSource
    let records: RecordIndex
    var fetcher: LayerFetcher
    var prefetcher: Prefetcher
    let disk: GarbageCollector
    let health: RuntimeHealth
    package let capabilities: LocalCapabilities
    let dialer: any PeerDialer
    let logger: Logger
    let usage: ScopeUsageCounters
    let users: ResultUsers
    let compression: BackgroundCompression
    package var cpuSpeed: Double { CPUSpeed.current }
    package let cpuCount = CPULimit.count

    package init(
        steps: ContainerExecutor, images: RegistryImageSource, repositories: GitSource, records: RecordIndex,
        fetcher: LayerFetcher, disk: GarbageCollector, health: RuntimeHealth, capabilities: LocalCapabilities,
        dialer: any PeerDialer, usage: ScopeUsageCounters, users: ResultUsers, loader: ImageLoader, jobs: TaskRegistry,
        logger: Logger
    ) {
        self.steps = steps
        self.images = images
        self.repositories = repositories
        self.records = records
        self.fetcher = fetcher
        self.disk = disk
        self.health = health
        self.capabilities = capabilities
        self.dialer = dialer
        self.usage = usage
        self.logger = logger
        self.users = users
        compression = BackgroundCompression(loader: loader, fetcher: fetcher, disk: disk, jobs: jobs)
        files = FileOperations(snapshots: fetcher.snapshots)
        prefetcher = Prefetcher(fetcher, jobs: jobs)
    }

    package var node: NodeInfo { capabilities.node }

    package var condition: NodeCondition {
        if health.missing != nil { return .notReady }
        // Stalls of the event loop are ignored here: this node's own slots describe its load better.
        let isDiskLow = FileSystem.freeBytes(at: fetcher.snapshots.root).map { $0 < DiskWatermark.lowBytes } ?? false
        return isDiskLow ? .degraded : .healthy
    }

    package func linkRate(from peer: PeerID) -> Double? { fetcher.linkRates[peer] }

    package func refreshCapabilities(for constraints: PlacementConstraints) { capabilities.refresh(for: constraints) }

    package func restrict(_ build: inout BuildIdentity) {
        ScopeLimits(of: build.scope, in: capabilities.scopes[build.settings]).restrict(&build)
    }

    package func diskAccount(of scope: CacheScope) -> (any DiskAccount)? { disk.account(of: scope) }

    package func warmUp() { steps.warmUp() }

    package func prefetch(_ snapshots: [SnapshotSelection], in scope: CacheScope) {
        prefetcher.add(snapshots, chargedTo: disk.account(of: scope))
    }

    package func prefetchNow(_ snapshots: [SnapshotSelection]) async throws { try await prefetcher.fetchNow(snapshots) }

    package func supervise(
        _ execution: StepRun, _ observer: StepRequest.Observer, attempt: () async throws -> StepRequest.Outcome
    ) async throws -> StepRequest.Outcome {
        if let reason = await capabilities.fetchSettings(execution.build.settings) {
            return .failed(VertexFailure(reason, cause: .node(.other)))
        }
        guard await capabilities.admits(execution.request, awaitsProbe: !dialer.livePeers.isEmpty) else {
            return rejection
        }
        if case .exec = execution.operation.op {
            var options = OptionCheck(execution.operation)
            if let resources = execution.resources { options.add(resources) }
            if let denial = capabilities.denial(ofProgramIn: execution.build, using: options) {
                return .failed(VertexFailure(denial, cause: .unknown))
            }
        }
        let admitted = ContinuousClock.now
        do {
            // Check devices first: a step may try many nodes, and each can reject it without fetching inputs.
            if case .exec(let step) = execution.operation.op {
                try steps.checkDevices(
                    of: step, entitlements: execution.build.entitlements, required: execution.constraints.devices)
            }
            return try await fetcher.charging(execution.build.scope) {
                try DiskWrite.requireRoom(for: 0)
                return try await retrying(execution, observer.progress, attempt)
            }
        } catch let error as CancellationError {
            throw error
        } catch {
            try Task.checkCancellation()
            if await capabilities.lostNetwork(during: execution.request, since: admitted, error) { return rejection }
            return .failed(await failure(error, of: execution))
        }
    }

    /// Repeats `attempt` after a full disk or damaged data, as `StepAttempts` decides.
    private func retrying(
        _ execution: StepRun, _ progress: @escaping OperationContext.Progress,
        _ attempt: () async throws -> StepRequest.Outcome
    ) async throws -> StepRequest.Outcome {
        while true {
            do { return try await attempt() } catch {
                try Task.checkCancellation()
                let isDiskFull = await disk.isOutOfSpace(error)
                guard isDiskFull || error is CorruptDataError else { throw error }
                switch execution.starts.next(after: isDiskFull ? .diskFull : .corruptData) {
                case .retryHere(.collectGarbage(let isLast)):
                    let hasRoom = try await disk.makeRoom(after: error, isLast: isLast, progress)
                    guard hasRoom || error is CorruptDataError else { throw error }
                // The damaged layer is quarantined, so the next attempt fetches it.
                case .retryHere: continue
                case .report: throw error
                }
            }
        }
    }

    private var rejection: StepRequest.Outcome { .rejected(capabilities.node.capabilities) }

    /// Builds a failure with its cause, and probes the runtime if the error leaves the cause open.
    private func failure(_ error: any Error, of execution: StepRun) async -> VertexFailure {
        if let missing = error as? MissingCapability {
            return VertexFailure(missing.reason, cause: .node(missing.fault))
        }
        var failure =
            error as? VertexFailure
            ?? VertexFailure("\(error)", exitCode: (error as? OperationError)?.exitCode, cause: FailureCause(of: error))
        execution.failedMounts?.add(to: &failure, holder: dialer.selfID)
        if await disk.isOutOfSpace(error) {
            failure.message += "; after removing its output, \(await disk.diskUsageSummary)"
        }
        guard failure.cause != .work, !failure.cause.isMissingCapability else { return failure }
        let missing = await health.check()
        guard failure.cause == .unknown, case .exec(let step) = execution.operation.op else { return failure }
        if let missing {
            failure.cause = .node(missing.fault)
        } else if case OperationError.notStarted = error, execution.resources == nil, step.network == .unset,
            step.security == .sandbox
        {
            // The same container works with another program, so the step's command is at fault.
            failure.cause = .work
        }
        return failure
    }

    package func fetchInputs(
        of execution: inout StepRun, in held: LayerPins, _ observer: StepRequest.Observer
    ) async throws -> Int? {
        let reads = InputDependency.reads(of: execution.operation, inputs: execution.inputs.count)
        var preempted: [SnapshotSelection] = []
        for (index, input) in execution.inputs.enumerated() {
            do {
                let reading = SnapshotSelection(tree: input, selections: reads[index])
                preempted += await prefetcher.preempt(to: input.chain.layers.map(\.id))
                let prefetched = prefetcher.takeStats(input.chain)
                TransferStats.current?.add(prefetched)
                execution.inputs[index].chain = try await WaitNotice.during(
                    "fetching the step's inputs from other nodes", observer.progress
                ) { _ in try await fetcher.hold(reading, in: held) }
            } catch let error as LayersUnavailable {
                logger.warning(
                    "an input of a step is unavailable", metadata: ["step": "\(execution.name)", "error": "\(error)"])
                prefetcher.add(preempted, chargedTo: .current)
                return index
            }
        }
        prefetcher.add(preempted + execution.prefetch, chargedTo: .current)
        return nil
    }

    package func waitForDiskSpace(_ progress: @escaping OperationContext.Progress) async throws {
        try await WaitNotice.during(
            "waiting for disk space on \(dialer.name(of: dialer.selfID))", progress
        ) { _ in await disk.reclaimSpace() }
    }

    package func run(
        _ step: StepRun, _ observer: StepRequest.Observer, _ share: StepResourceOptions
    ) async throws -> [LayerChain?] {
        let outputs = try await fetcher.integrity.reading(
            step.inputs.flatMap(\.chain.layers),
            for: [step.key, step.commonKey].compactMap { $0?.scoped(step.build.scope) },
            verifyingContextsOf: step.ignoresCache ? step.build.id : nil
        ) {
            try await retireEarlierVersions(ofInputsOf: step)
            return try await operate(step, observer, share)
        }
        if let export = step.export, let layer = outputs.first??.layers.last {
            compression.add(layer, for: export, in: step.build.scope)
        }
        return outputs
    }

    /// Lets the layers that a step mounts for the first time take their files from those that they supersede.
    private func retireEarlierVersions(ofInputsOf step: StepRun) async throws {
        let (snapshots, operation) = (fetcher.snapshots, step.operation)
        let mounted = Set(operation.exec.mounts.map(\.input) + operation.file.actions.map(\.input))
        let layers = step.inputs.enumerated().filter { mounted.contains(Int64($0.offset)) }
            .flatMap(\.element.chain.layers).map(\.id).filter { !snapshots.isUnpacked($0) }
        guard !layers.isEmpty else { return }
        let isNeeded = await users.needs(leasedBy: records)
        try await BlockingThread.runPooled {
            for layer in layers { try snapshots.retireVersions(before: layer, unless: isNeeded) }
        }
    }

    /// Runs the operation on local inputs.
    private func operate(
        _ execution: StepRun, _ observer: StepRequest.Observer, _ share: StepResourceOptions
    ) async throws -> [LayerChain?] {
        var context = execution.context(on: dialer.selfID, named: dialer.name(of: dialer.selfID), observer)
        context.diskLimit = await disk.stepLimit
        context.reportCPUTime = usage.cpuCounter(of: execution.build.scope)
        let inputs = execution.inputs.map(\.chain)
        let operation = execution.operation
        switch operation.op {
        case .exec(let exec):
            try await requireSelfTest(forContainer: true, observer)
            return try await steps.execute(
                exec, platform: operation.hasPlatform ? operation.platform : nil, resources: execution.resources,
                inputs: inputs, context: context, share: share)
        case .file(let file):
            try await requireSelfTest(forContainer: false, observer)
            return try await files.execute(file, inputs: inputs, context: context)
        case .merge(let merge): return [try await files.merge(merge, inputs: inputs)]
        case .diff(let diff): return [try await files.diff(diff, inputs: inputs)]
        case .source(let source) where source.isGit:
            try await requireSelfTest(forContainer: false, observer)
            return [try await repository(source, at: execution.revision, context)]
        case .source(let source): return [try await image(source, operation, context)]
        case .passthrough(let passthrough): return passthrough.outputs.map { inputs[Int($0)] }
        case .build, nil:
            throw OperationError.unsupported("the op \"\(execution.name)\" has an unsupported type")
        }
    }

    private func requireSelfTest(forContainer: Bool, _ observer: StepRequest.Observer) async throws {
        try await WaitNotice.during(
            "waiting for the self-test of \(dialer.name(of: dialer.selfID))", observer.progress
        ) { _ in try await health.requireSelfTest(forContainer: forContainer) }
    }

    private func repository(
        _ source: Pb_SourceOp, at revision: GitRevision?, _ context: OperationContext
    ) async throws -> LayerChain {
        let request = try GitRequest(identifier: source.identifier, attributes: source.attrs)
        guard let revision, GitRequest.isCommit(revision.object) else {
            throw OperationError.unsupported("source \"\(source.identifier)\" has no resolved commit")
        }
        let chain = try await repositories.tree(request, revision, context: context)
        records.recordUse(of: chain, .gitSource, "git snapshot for \(request.remote.shownURL)#\(request.ref)")
        return chain
    }

    private func image(
        _ source: Pb_SourceOp, _ operation: Pb_Op, _ context: OperationContext
    ) async throws -> LayerChain {
        guard let name = source.imageName else {
            throw OperationError.unsupported("source \"\(source.identifier)\" can only be read by the coordinator")
        }
        let platform =
            operation.hasPlatform && !operation.platform.architecture.isEmpty ? Platform(operation.platform) : .host
        return try await images.fetch(
            try Reference(parsing: name), platform: platform,
            attributes: try ImageAttributes(attributes: source.attrs),
            credentials: SessionCredentials(context.session, of: context.build),
            isAuthorized: true, progress: context.progress)
    }
}
