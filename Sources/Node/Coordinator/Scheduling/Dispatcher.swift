internal import Admission
internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import DashboardModel
package import Execution
internal import Gossip
internal import Interfaces
internal import LLB
package import Logging
internal import Scheduler
internal import Solver
internal import Synchronization
internal import Tasks

/// Places a vertex and runs it there, on this node or a peer.
package final class Dispatcher: Sendable {
    let scheduler: SchedulerShell
    let executor: Executor
    let logger: Logger
    let placementTimeout: Duration
    /// Has no queue limit, because the builds and their graphs bound the waiting vertices.
    let admission: Slots
    /// The steps that wait for a node, with the architecture that they need.
    let unplacedSteps = Mutex<[UnplacedStep: Int]>([:])

    var jobs: TaskRegistry { executor.jobs }
    var dialer: any PeerDialer { executor.dialer }
    var clock: any NodeClock { executor.clock }

    /// A step waits up to `placementTimeout` for a node that can run it.
    package init(scheduler: SchedulerShell, executor: Executor, placementTimeout: Duration, logger: Logger) {
        self.scheduler = scheduler
        self.executor = executor
        self.logger = logger
        self.placementTimeout = placementTimeout
        admission = Slots(
            count: Self.verticesMax, spare: SlotQueue.spareSlots(beside: Self.verticesMax), extra: Self.verticesMax / 8,
            waitingMax: .max, clock: executor.clock)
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
            return try await inScopeSlots(work) {
                try await admitting(work) { [work] in await self.runWithEnoughMemory(work) }
            }
        } catch {
            return .failed(work.id, VertexFailure("\(error)"))
        }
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
        let reason: String? = await scheduler.explain(moves.request.constraints, hasRun: false, reported: reported)
        return .unplaceable(work.id, reason: reason)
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
