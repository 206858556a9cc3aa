internal import Authorization
internal import Cluster
internal import ClusterCache
package import ClusterModel
internal import Execution
package import Gossip
internal import Interfaces
internal import LLB
internal import OCI
internal import Scheduler
internal import Solver
internal import Synchronization
internal import Tasks

/// The waits of a vertex before it is placed: for admission, and for a node that can run it (`--placement-timeout`).
///
/// Admission limits the vertices that a coordinator dispatches at once, in total and per build. The others wait here,
/// where builds share the capacity as they share slots, and not in the nodes' queues.
extension Dispatcher {
    /// Together with the spare and extra slots, this is below the stream limit of one link and `SlotQueue.waitingMaxDefault`.
    static let verticesMax = 512
    /// The interval between checks of a waiting step.
    static let pollInterval = Duration.milliseconds(250)
    /// A node that failed the step and has crashed is declared dead within this time.
    ///
    /// If it is still alive afterwards, the step stops waiting and reports that failure.
    private static let failureDetectionTimeout = Duration.seconds(15)
    /// The most times that a step waits for a frozen node, and the timeout of each wait.
    static let recoveriesMax = 3
    private static let recoveryTimeout = Duration.seconds(60)

    enum NodeWait {
        /// The step did not wait: a node can run it, or it is not a step that waits.
        case notNeeded
        case nodeAppeared
        /// Also after cancellation.
        case timedOut
    }

    /// What a step that waits for a node needs.
    struct UnplacedStep: Hashable, Sendable {
        var architecture: String
        var memoryBytes: Int64
        var cpus: Double?
    }

    /// The steps that wait for a node, for autoscalers.
    package var unplaced: (steps: UnplacedSteps, demand: StepDemand) {
        var (counts, demand) = ([String: Int](), StepDemand())
        for (step, count) in unplacedSteps.withLock({ $0 }) {
            counts[step.architecture, default: 0] += count
            for _ in 0..<count { demand.add(bytes: step.memoryBytes, cpus: step.cpus, isRunning: false) }
        }
        return (UnplacedSteps(counts), demand)
    }

    /// Runs `body` once a `RUN` step has the slots of its cache scope.
    ///
    /// This wait comes before admission, so that a scope at its limit takes no capacity from others.
    func inScopeSlots<T>(_ work: Work, _ body: () async throws -> T) async throws -> T {
        guard case .exec = work.vertex.operation.op, !work.scopeLimits.slots.isEmpty else { return try await body() }
        let held = try await executor.scopeSlots.acquire(
            work.scopeLimits.slots, untrusted: work.scopeLimits.untrustedSlots, priority: work.step.build.priority
        ) {
            [broadcaster = work.broadcaster] in broadcaster.status($0)
        }
        defer { jobs.start { await held.release() } }
        return try await body()
    }

    /// Runs `body` once the work is admitted; throws `CancellationError` if the task is cancelled before.
    func admitting<T: Sendable>(_ work: Work, _ body: @Sendable () async -> T) async throws -> T {
        var request = SlotRequest(build: work.parallelism.build, priority: work.step.build.priority)
        request.scope = work.step.build.scope
        request.account = executor.shares.account(of: request.scope)
        // Only `RUN` steps count against the build's limit.
        if case .exec = work.vertex.operation.op {
            request.stepsMax = work.parallelism.stepsMax
        } else {
            request.group = .unlimitedOperations(of: work.parallelism.build)
        }
        let notice: Slots.Notice = { [broadcaster = work.broadcaster] wait, _, isOver in
            let line =
                if case .limit(let steps) = wait {
                    "waiting for another step of this build, whose max-parallelism is \(steps)"
                } else {
                    "waiting: the coordinator has reached its limit of \(Self.verticesMax) steps in progress"
                }
            broadcaster.status(ProgressStatus(line, isDone: isOver))
        }
        return try await admission.withSlot(request, notice: notice) { _ in await body() }
    }

    /// Returns when some node satisfies one of the `choices` and has the step's required memory, or after the timeout.
    func waitForNode(_ work: Work, _ choices: [PlacementConstraints]) async -> NodeWait {
        let timeout = placementTimeout
        var choices = choices
        // A stranger can use up any node's memory, which must not make an autoscaler start a large one.
        let isUntrusted = choices.contains(where: \.isUntrusted)
        for index in choices.indices { choices[index].memoryBytes = isUntrusted ? 0 : work.memory.requiredBytes }
        // A step does not wait for optional devices, or if it must stay at its coordinator.
        guard timeout > .zero, case .exec = work.vertex.operation.op, !work.assignment.requiresOptionalDevices,
            let first = choices.first, first.coordinator == nil, (first.platform ?? .host).os == "linux"
        else { return .notNeeded }
        let architecture = first.nativeArchitecture ?? Platform.host.architecture
        guard UnplacedSteps.architectures.contains(architecture),
            await !canPlace(choices, excluding: work.assignment.excluded)
        else { return .notNeeded }

        let line = "waiting up to \(timeout.components.seconds) s for a node with a slot for \(first.summary)"
        work.broadcaster.status(.started(line))
        let step = UnplacedStep(
            architecture: architecture, memoryBytes: isUntrusted ? 0 : work.memory.expectedBytes,
            cpus: work.step.estimate?.cpus)
        unplacedSteps.withLock { $0[step, default: 0] += 1 }
        defer {
            unplacedSteps.withLock { $0[step] = $0[step].flatMap { $0 > 1 ? $0 - 1 : nil } }
            work.broadcaster.status(.done(line))
        }
        let start = clock.elapsed
        while clock.elapsed - start < timeout, (try? await clock.sleep(for: Self.pollInterval)) != nil {
            if await canPlace(choices, excluding: work.assignment.excluded) { return .nodeAppeared }
            if clock.elapsed - start > Self.failureDetectionTimeout, await canPlace(choices, excluding: []) { break }
        }
        return .timedOut
    }

    /// Waits for the suspect node that has lost a step, if no other node can run it; returns whether it is alive again.
    ///
    /// The solver never returns a step to a node that has lost it.
    func waitForRecovery(_ decision: PlacementDecision, _ work: Work) async -> Bool {
        func member() -> Member? { scheduler.dialer.upPeers.first { $0.id == decision.node } }
        var needed = decision.constraints
        needed.memoryBytes = min(needed.memoryBytes, work.memory.expectedBytes)
        guard case .exec = work.vertex.operation.op, !Task.isCancelled, member()?.state == .suspect,
            await !canPlace([needed], excluding: [decision.node])
        else { return false }
        let line = "waiting for node \(dialer.name(of: decision.node)) to respond: no other node can run the step"
        work.broadcaster.status(.started(line))
        defer { work.broadcaster.status(.done(line)) }
        let start = clock.elapsed
        while clock.elapsed - start < Self.recoveryTimeout, (try? await clock.sleep(for: Self.pollInterval)) != nil {
            if dialer.livePeer(decision.node)?.state == .alive { return true }
            if member() == nil { break }
        }
        return false
    }

    private func canPlace(_ choices: [PlacementConstraints], excluding excluded: [PeerID]) async -> Bool {
        for var constraints in choices {
            constraints.excludedNodes += excluded
            if await scheduler.canPlace(constraints) { return true }
        }
        return false
    }
}
