internal import Admission
internal import Authorization
internal import CacheMap
package import Cluster
internal import ClusterCache
internal import ClusterModel
internal import DashboardModel
package import Execution
internal import Gossip
internal import ImageSource
internal import Interfaces
internal import LLB
package import Logging
internal import OCI
internal import Registry
internal import Scheduler
internal import Solver
internal import Synchronization
package import Tasks
internal import Telemetry
internal import Worker

/// Places a vertex and runs it there, on this node or a peer.
package final class Dispatcher: Sendable {
    struct Work: Sendable {
        var assignment: Assignment
        var vertex: Vertex
        /// The request that its node gets.
        var step: StepRequest
        /// The build whose `max-parallelism` the step counts against, and that limit.
        var parallelism: (build: BuildID, stepsMax: Int?)
        var broadcaster: ProgressBroadcaster
        /// The names of the segment's vertices from this one on.
        var segment: [String]
        /// Returns the existing snapshots that the rest of the segment reads, other than its own results.
        var prefetch: @Sendable () async -> [SnapshotSelection]
        /// The alternatives to running the step that were considered, for the report.
        var alternatives: [BuildReport.Candidate] = []
        /// The names of nodes that get the step only if no other node can.
        var antiAffinity: Set<String> = []
        /// See `PlacementRequest.mountHolders`.
        var mountHolders: [[PeerID]] = []
        /// The runs whose writes to cache mounts the step requires.
        var mountWriters: [Lineage.Run] = []
        /// The starts of the step's process for its builds.
        var starts = StepStarts()
        /// The label constraints of each build that shares it.
        var buildLabels: [[LabelConstraint]] = []
        /// The limits of its cache scope.
        var scopeLimits = ScopeLimits()
        /// Replicates the step's result if it runs on this node.
        var checkpoints: CheckpointReplicator?
        /// The crash counters of all builds that share it.
        var crashes: [StepCrashes] = []
        /// Receives its duration in seconds.
        var timed: @Sendable (Double) async -> Void = { _ in }
        /// Receives the cache mounts that its builds must fill again from an empty directory.
        var emptied: @Sendable ([UInt64]) async -> Void = { _ in }
        /// Receives each node on which it is placed.
        var placed: @Sendable (PeerID) async -> Void = { _ in }

        /// The memory that an exec step asks for.
        var memory = MemoryNeed()
        /// The usage of its runs so far, the last one last.
        let runs = MeasuredRuns()

        var id: VertexID { assignment.vertex }

        /// Returns the size of the layers that an exec step has added to its inputs; nil for other operations.
        func writtenBytes(_ result: VertexResult) -> Int64? {
            guard case .exec = vertex.operation.op else { return nil }
            let inputs = Set(assignment.inputs.flatMap(\.chain.layers).map(\.id))
            return result.outputs.layers.filter { !inputs.contains($0.id) }.totalBytes
        }
    }

    /// The outcome of one placement.
    private enum Attempt {
        case ended(SolverEvent)
        /// As in `StepRequest.Outcome`.
        case requeued(for: PeerID), draining, rejected(NodeCapabilities)
        /// The step has not started, and only that node has the writes to its cache mounts.
        case mountsAt(PeerID)
    }

    let scheduler: SchedulerShell
    let jobs: TaskRegistry
    let executor: Executor
    let dialer: any PeerDialer
    let logger: Logger
    let clock: any NodeClock
    let placementTimeout: Duration
    /// Has no queue limit, because the builds and their graphs bound the waiting vertices.
    let admission: Slots
    /// The steps that wait for a node, with the architecture that they need.
    let unplacedSteps = Mutex<[UnplacedStep: Int]>([:])

    /// A step waits up to `placementTimeout` for a node that can run it.
    package init(
        scheduler: SchedulerShell, executor: Executor, dialer: any PeerDialer, clock: any NodeClock,
        placementTimeout: Duration, jobs: TaskRegistry, logger: Logger
    ) {
        self.scheduler = scheduler
        self.executor = executor
        self.dialer = dialer
        self.clock = clock
        self.logger = logger
        self.placementTimeout = placementTimeout
        self.jobs = jobs
        admission = Slots(
            count: Self.verticesMax, spare: SlotQueue.spareSlots(beside: Self.verticesMax), extra: Self.verticesMax / 8,
            waitingMax: .max,
            clock: clock)
    }

    /// Returns the event that tells the solver how the work has ended.
    func run(_ work: Work) async -> SolverEvent {
        var (work, activity) = (work, StepActivity())
        activity.build = work.step.build.id.rawValue
        activity.key = work.assignment.key.digest
        activity.queued = clock.unixNanoseconds
        let profile = await scheduler.profile(of: work.vertex.profileName, in: work.step.build.scope)
        work.memory = MemoryNeed(profile, limitBytes: work.step.memoryLimitBytes)
        work.step.estimate?.cpus = profile?.cpus
        activity.scope = work.step.build.scope
        activity.expectedSeconds = profile?.seconds
        work.broadcaster.updateActivity { $0 = activity }
        do {
            let charge = try await executor.shares.share(of: .vertices, for: work.step.build)
                .waitForOne(showing: { work.broadcaster.status($0) })
            defer { charge.end() }
            return try await inScopeSlots(work) { try await admitting(work) { [work] in await self.dispatch(work) } }
        } catch {
            return .failed(work.id, VertexFailure("\(error)"))
        }
    }

    private func dispatch(_ work: Work) async -> SolverEvent {
        let choices: [PlacementConstraints]
        do { choices = try constraints(of: work) } catch { return .failed(work.id, error) }
        return await runWithEnoughMemory(work, among: choices)
    }

    /// Runs the vertex under the first of the `choices` that a node satisfies, after the `firstWait` for such a node.
    func run(_ work: Work, among choices: [PlacementConstraints], after firstWait: NodeWait) async -> SolverEvent {
        var (work, wait, outcome) = (work, firstWait, SolverEvent.unplaceable(work.id))
        work.step.estimate?.memoryBytes = work.memory.expectedBytes
        repeat {
            for var constraints in choices {
                constraints.memoryBytes = work.memory.preferredBytes
                outcome = await run(work, within: constraints)
                guard case .unplaceable = outcome else { break }
            }
            // The last suitable node may have begun to drain since.
            guard case .unplaceable = outcome, wait != .timedOut else { break }
            wait = await waitForNode(work, choices)
        } while wait == .nodeAppeared
        return outcome
    }

    /// Places the vertex, and places it again whenever a node requeues or rejects it.
    private func run(_ work: Work, within constraints: PlacementConstraints) async -> SolverEvent {
        var request = PlacementRequest(assignment: work.assignment, constraints: constraints, segment: work.segment)
        let build = work.step.build
        request.step = SlotRequest(build: build.id, priority: build.priority, estimate: work.step.estimate)
        request.step?.scope = build.scope
        request.sharedMounts = work.vertex.operation.sharedCacheMounts
        request.mountHolders = work.mountHolders
        request.prefersHolder = work.assignment.excluded.count < RequeueState.failuresMax
        let nodes = work.antiAffinity.isEmpty ? [] : [dialer.selfID] + dialer.livePeers.map(\.id)
        var antiAffinity = nodes.filter { work.antiAffinity.contains(dialer.name(of: $0)) }
        var moves = RequeueState(request, avoiding: antiAffinity)
        var work = work
        var reported: [PeerID: NodeCapabilities] = [:]
        var recoveries = 0
        while let decision = await place(moves.request, avoiding: antiAffinity, reported) {
            await work.placed(decision.node)
            report(decision, of: work)
            if moves.isWithMounts, decision.node == moves.request.assignment.node {
                work.broadcaster.status(
                    .done("moving to node \(dialer.name(of: decision.node)), which has the step's cache mounts"))
            }
            work.step.excludedNodes = moves.placed(on: decision.node)
            if decision.isPinned { work.step.excludedNodes = nil }
            work.step.constraints = decision.constraints
            work.step.mountRequirements.mayMove = !moves.isWithMounts && constraints.coordinator == nil
            work.step.estimate?.segmentSeconds = decision.segmentSeconds
            work.step.estimate?.resultBytes = decision.resultBytes
            let attempt = await execute(work, on: decision.node)
            if !request.sharedMounts.isEmpty { await scheduler.releaseMounts(of: work.id) }
            await scheduler.ended(on: decision.node)
            switch attempt {
            case .ended(let outcome):
                if let cause = outcome.restartCause { work.starts.interrupted(by: cause) }
                if case .lost = outcome, recoveries < Self.recoveriesMax, await waitForRecovery(decision, work) {
                    recoveries += 1
                    continue
                }
                if decision.node != dialer.selfID, retriesAtCoordinator(work, after: outcome) {
                    return await run(work, within: coordinatorOnly)
                }
                return await explaining(outcome, of: work, wanted: constraints, reported)
            case .rejected(let capabilities):
                guard !Task.isCancelled else { return .lost(work.id, on: decision.node) }
                work.starts.interrupted(by: .nodeFault)
                // A node that rejects the vertex twice does so for a reason that its capabilities do not show.
                if reported.updateValue(capabilities, forKey: decision.node) != nil { moves.exclude(decision.node) }
                let line = "node \(dialer.name(of: decision.node)) does not meet the step's requirements: rescheduling"
                work.broadcaster.status(.done(line))
            case .mountsAt(let node):
                guard !Task.isCancelled, !moves.isWithMounts else { return .lost(work.id, on: decision.node) }
                moves.followMounts(to: node)
            case .draining:
                let node = decision.node
                guard !Task.isCancelled, moves.evicted(from: node) else { return .lost(work.id, on: node) }
                antiAffinity.append(node)
                work.starts.interrupted(by: .drain)
                let line = "node \(dialer.name(of: node)) is draining: restarting the step on another node"
                work.broadcaster.status(.done(line))
            case .requeued(let free):
                guard !Task.isCancelled, moves.requeued(for: free) else { return .lost(work.id, on: decision.node) }
                let (busy, next) = (dialer.name(of: decision.node), dialer.name(of: free))
                work.broadcaster.status(.done("moving from the queue of \(busy) to a free slot of \(next)"))
            }
        }
        return .unplaceable(work.id, reason: await scheduler.explain(moves.request.constraints, reported: reported))
    }

    private func place(
        _ request: PlacementRequest, avoiding antiAffinity: [PeerID], _ reported: [PeerID: NodeCapabilities]
    ) async -> PlacementDecision? {
        guard !antiAffinity.isEmpty else { return await scheduler.place(request, reported: reported) }
        var elsewhere = request
        elsewhere.constraints.excludedNodes += antiAffinity
        if let decision = await scheduler.place(elsewhere, reported: reported) { return decision }
        return await scheduler.place(request, reported: reported)
    }

    /// Asks a node that runs a step to prefetch the input of a later step.
    func prefetch(_ reading: SnapshotSelection, in scope: CacheScope, at node: PeerID) async {
        do {
            try await executor.prefetch(reading, in: scope, at: node)
        } catch {
            logger.debug(
                "cannot ask a node to prefetch a tree",
                metadata: ["node": "\(dialer.name(of: node))", "error": "\(error)"])
        }
    }

    private func report(_ decision: PlacementDecision, of work: Work) {
        if !dialer.livePeers.isEmpty { work.broadcaster.place(on: dialer.name(of: decision.node)) }
        work.broadcaster.updateReport { report in
            report.node = dialer.name(of: decision.node)
            report.attempts = work.assignment.excluded.count + 1
            report.candidates =
                work.alternatives
                + decision.candidates.map {
                    BuildReport.Candidate(
                        node: dialer.name(of: $0.candidate.peer), queueDelaySeconds: $0.queueDelaySeconds,
                        bytesToPull: $0.candidate.bytesToPull, scoreSeconds: $0.scoreSeconds)
                }
        }
    }

    private func execute(_ work: Work, on node: PeerID) async -> Attempt {
        // Computed as late as possible; later results are announced to the node as they appear.
        let execution = work.step.attempt(prefetching: await work.prefetch(), after: work.starts.count)
        var lost: PeerID?
        defer { for crashes in work.crashes { crashes.ended(work.assignment.key, lost: lost) } }
        do {
            let outcome =
                node == dialer.selfID
                ? try await executeHere(execution, work)
                : try await executor.remote.execute(execution, on: node, observer(of: work))
            return await finish(work, outcome, on: node)
        } catch {
            guard node != dialer.selfID else {
                return .ended(failed(VertexFailure("\(error)", cause: .unknown), of: work, on: node))
            }
            logger.info(
                "remote execution of a step failed",
                metadata: ["node": "\(dialer.name(of: node))", "error": "\(error)"])
            if !Task.isCancelled, dialer.livePeers.contains(where: { $0.id == node && !$0.load.isDraining }) {
                lost = node
            }
            return .ended(.lost(work.id, on: node))
        }
    }

    private func executeHere(_ execution: StepRequest, _ work: Work) async throws -> StepRequest.Outcome {
        guard let checkpoints = work.checkpoints else {
            return try await executor.executeInSpan(execution, observer(of: work))
        }
        let key = (work.step.keyInBuild ?? work.assignment.key).scoped(work.step.build.scope)
        return try await checkpoints.running(key) {
            try await executor.executeInSpan(execution, observer(of: work))
        }
    }

    private func failed(_ failure: VertexFailure, of work: Work, on node: PeerID) -> SolverEvent {
        guard failure.cause != .work else { return .failed(work.id, failure) }
        return .refused(work.id, Refusal(node: node, name: dialer.name(of: node), failure: failure))
    }

    private func finish(_ work: Work, _ outcome: StepRequest.Outcome, on node: PeerID) async -> Attempt {
        switch outcome {
        case .failed(let failure): return .ended(failed(failure, of: work, on: node))
        case .inputLost(let index): return .ended(.inputLost(work.id, input: index))
        case .requeued(let free): return .requeued(for: free)
        case .draining: return .draining
        case .rejected(let capabilities): return .rejected(capabilities)
        case .blocked(.elsewhere(let holder)): return .mountsAt(holder)
        case .blocked(.missing(let writes, let emptied)):
            if !emptied.isEmpty { await work.emptied(emptied) }
            let runs = work.mountWriters.filter { $0.mountWrites.contains(where: writes.contains) }
            return .ended(.mountWritesMissing(work.id, runs))
        case .finished(let record, let merged, let moved, let seconds):
            if !merged {
                await work.timed(seconds)
                await learn(from: work, seconds: seconds, result: record.result)
            }
            // All scopes use the download rate, so untrusted ones must not distort it.
            if !merged, moved.registry > 0, case .source = work.vertex.operation.op,
                !executor.shares.account(of: work.step.build.scope).isUntrusted
            {
                await scheduler.downloaded(bytes: moved.registry, seconds: seconds)
            }
            work.broadcaster.updateReport {
                $0.seconds = seconds
                $0.moved = moved
            }
            let holder = record.result.holders.first ?? .node(node)
            if merged, holder.node != node { work.broadcaster.place(on: dialer.name(of: holder)) }
            return .ended(.finished(work.id, record.result, merged ? .merged(with: holder) : .executed(on: node)))
        }
    }

    private func observer(of work: Work) -> StepRequest.Observer {
        let broadcaster = work.broadcaster
        return StepRequest.Observer(
            started: { [clock] in
                var queued: Int64?
                let now = clock.unixNanoseconds
                broadcaster.updateActivity {
                    $0.ran = now
                    queued = $0.queued
                }
                broadcaster.updateReport { $0.queuedSeconds = $0.queuedSeconds ?? Double(now - (queued ?? now)) / 1e9 }
                broadcaster.begin()
            }, log: { broadcaster.log($0, $1) },
            progress: { broadcaster.status($0) },
            attemptBegan: {
                [crashes = work.crashes, key = work.assignment.key, starts = work.starts, executor] reported in
                for build in crashes { build.began(key, on: reported.node, named: reported.nodeName) }
                var start = reported
                let cause = starts.started(reporting: reported.cause)
                start.cause = cause
                executor.records.meters.update { $0.stepStarts[cause.rawValue, default: 0] += 1 }
                broadcaster.updateReport { $0.starts.append(start) }
            },
            measured: { [runs = work.runs] run in
                runs.add(run)
                broadcaster.updateReport { $0.usage = run.adding($0.usage) }
            }, interrupted: { [starts = work.starts] in starts.interrupted(by: $0) })
    }
}

extension SolverEvent {
    /// The cause of the next start, if the step has one after this outcome of a placement.
    fileprivate var restartCause: StepStart.Cause? {
        switch self {
        case .lost: .nodeLost
        case .refused(_, let refusal): refusal.failure.cause == .node(.disk) ? .diskFull : .nodeFault
        case .failed(_, let failure) where failure.oomKill != nil: .outOfMemory
        default: nil
        }
    }
}

extension Pb_Op {
    /// The registry image that the operation pulls; nil for other operations.
    var imageReference: Reference? {
        source.imageName.flatMap { try? Reference(parsing: $0) }
    }
}

/// The placement constraints of a vertex.
extension Dispatcher {
    /// The constraints of an operation that runs no program and stays at the coordinator.
    var coordinatorOnly: PlacementConstraints {
        var constraints = PlacementConstraints()
        constraints.coordinator = dialer.selfID
        constraints.allowsZeroSlots = true
        return constraints
    }

    /// Returns the constraints under which the vertex may run; a later entry applies if no node satisfies the earlier ones.
    func constraints(of work: Work) throws(VertexFailure) -> [PlacementConstraints] {
        let operation = work.vertex.operation
        // If no other node may run the step, it runs without the optional devices that this node lacks.
        let requiresOptionalDevices =
            work.assignment.requiresOptionalDevices && !dialer.livePeers.isEmpty
        var own = try PlacementConstraints(
            of: operation, granted: work.step.build.entitlements, requiresOptionalDevices: requiresOptionalDevices)
        let scopeLabels = work.scopeLimits.constraints.compactMap { LabelConstraint(flag: $0) }
        own.isUntrusted = executor.shares.account(of: work.step.build.scope).isUntrusted
        own.needsEgressControl = operation.needsEgressControl(in: work.step.build)
        // Builds that share a vertex share its result, so the constraints of any one of them will do.
        func withBuildLabels(_ base: PlacementConstraints) -> [PlacementConstraints] {
            var seen: Set<[LabelConstraint]> = []
            return (work.buildLabels.isEmpty ? [[]] : work.buildLabels).filter { seen.insert($0).inserted }.map {
                var constraints = base
                constraints.labels += scopeLabels + $0
                return constraints
            }
        }
        if case .exec = operation.op {
            own.needsIsolation = !work.step.build.egress.allowLoopback
            return withBuildLabels(own)
        }
        // The coordinator has resolved a repository's ref, so it is known to reach the remote.
        if SourceIdentification.repository(of: work.vertex) != nil { return [coordinatorOnly] }
        // Other operations run no program. They only prefer the nodes where the steps that follow them can run.
        let preferred = withBuildLabels(own)
        own.platform = nil
        own.labels += work.scopeLimits.sourceConstraints.compactMap { LabelConstraint(flag: $0) }
        let isLoopback = operation.imageReference.map { RegistryClient.isLoopback($0.host) } ?? false
        // A coordinator without slots runs them itself as a last resort.
        var lastResort = coordinatorOnly
        lastResort.labels = own.labels
        return (isLoopback && !dialer.sharesLoopback ? [coordinatorOnly] : preferred) + [own]
            + (executor.runner.node.slots == 0 ? [lastResort] : [])
    }

    /// Whether the coordinator repeats an image pull that failed on a peer.
    ///
    /// The coordinator has resolved the image. The peer may lack the route, the name or the certificate of its registry.
    func retriesAtCoordinator(_ work: Work, after outcome: SolverEvent) -> Bool {
        guard work.vertex.operation.imageReference != nil, !work.assignment.excluded.contains(dialer.selfID) else {
            return false
        }
        return switch outcome {
        case .failed: true
        case .refused(_, let refusal): refusal.failure.cause == .unknown
        default: false
        }
    }

    /// Adds to a step's failure that it ran without a platform or network that no node offers.
    func explaining(
        _ outcome: SolverEvent, of work: Work, wanted: PlacementConstraints, _ reported: [PeerID: NodeCapabilities]
    ) async -> SolverEvent {
        guard case .failed(_, var failure) = outcome, failure.oomKill == nil, case .exec = work.vertex.operation.op
        else { return outcome }
        let lackedPlatform = wanted.platform?.os == "linux" && work.step.constraints.platform != wanted.platform
        let lackedNetwork = wanted.needsNetwork && !work.step.constraints.needsNetwork && failure.exitCode != nil
        guard lackedPlatform || lackedNetwork, let reason = await scheduler.explain(wanted, reported: reported) else {
            return outcome
        }
        failure.message += "; " + reason
        return .failed(work.id, failure)
    }
}
