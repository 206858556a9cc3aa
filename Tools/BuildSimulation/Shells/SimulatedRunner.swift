internal import CacheMap
internal import CacheMounts
internal import ClusterCache
internal import ClusterModel
internal import Execution
internal import Interfaces
internal import LLB
internal import OCI
internal import Scheduler
internal import Solver
internal import SwiftProtobuf
internal import Transfer
internal import Worker

/// Runs steps on `SimulatedCPU` and `SimulatedStore`, and reports them to `BuildChecker`.
final class SimulatedRunner: StepRunner, @unchecked Sendable {
    private struct Current: @unchecked Sendable {
        let run: SimulatedRun
    }

    /// The run that `supervise` is in: a key may run twice on one node at the same time.
    @TaskLocal private static var current: Current?

    private unowned let machine: SimulatedNode
    private let clock: VirtualClock
    private let mounts: ClusterMounts?
    private(set) var runs: [SimulatedRun] = []
    var beforeGC: () async -> Void = {}
    private var cluster: BuildCluster { machine.cluster }

    init(_ machine: SimulatedNode, mounts: ClusterMounts?, clock: VirtualClock) {
        self.mounts = mounts
        self.machine = machine
        self.clock = clock
    }

    var node: NodeInfo {
        var node = NodeInfo(peer: machine.id, slots: cpuCount)
        node.memory = cluster.settings.announcedMemory(of: machine.number)
        return node
    }

    var cpuCount: Int { cluster.settings.slots(of: machine.number) }

    var condition: NodeCondition { machine.refusesSteps ? .notReady : .healthy }

    var cpuSpeed: Double { 1e6 * cluster.settings.speed(of: machine.number) }

    /// Without `linkMegabits`, all links have the rate that the scheduler assumes, and none counts as measured.
    func linkRate(from peer: PeerID) -> Double? {
        guard !cluster.settings.linkMegabits.isEmpty, machine.store.sources.contains(peer) else { return nil }
        return cluster.settings.linkRate(between: machine.number, and: cluster[peer].number)
    }

    func restrict(_ build: inout BuildIdentity) {}
    func refreshCapabilities(for constraints: PlacementConstraints) {}

    func warmUp() { machine.lastStepAt = cluster.now }

    func prefetch(_ snapshots: [SnapshotSelection], in scope: CacheScope) {}

    func prefetchNow(_ snapshots: [SnapshotSelection]) async throws {
        let inputs = snapshots.map(\.tree)
        var isWanted = true
        cluster.checker.prefetchChanged(of: inputs, by: 1)
        defer {
            isWanted = false
            machine.lastStepAt = cluster.now
            cluster.checker.prefetchChanged(of: inputs, by: -1)
        }
        await beforeGC()
        let failure = try await callback { machine.store.fetch(inputs, while: { isWanted }, then: $0) }
        if failure != nil { throw VertexFailure("cannot prefetch the inputs") }
    }

    func waitForDiskSpace(_ progress: @escaping OperationContext.Progress) async throws {}

    func supervise(
        _ step: StepRun, _ observer: StepRequest.Observer, attempt: () async throws -> StepRequest.Outcome
    ) async throws -> StepRequest.Outcome {
        guard machine.isUp else { throw CancellationError() }
        let run = try makeRun(step)
        if run.cost.takesSlot { machine.lastStepAt = cluster.now }
        runs.append(run)
        defer {
            run.phase = .ended
            runs.removeAll { $0 === run }
        }
        do {
            let outcome = try await Self.$current.withValue(Current(run: run), operation: attempt)
            if case .requeued = outcome { cluster.outcome.moves += 1 }
            return outcome
        } catch let failure as VertexFailure {
            return .failed(failure)
        }
    }

    private func makeRun(_ step: StepRun) throws -> SimulatedRun {
        let bytes: [UInt8] = try step.operation.serializedBytes()
        guard let cost = cluster.workload.costs[Digest.of(bytes)] else {
            preconditionFailure("\(step.name) is not in the workload")
        }
        let run = SimulatedRun(
            on: machine, key: step.key, inputs: step.inputs, cost: cost, build: step.build.id,
            coordinator: step.coordinator)
        (run.estimate, run.ignoresCache) = (step.estimate, step.ignoresCache)
        // A step is only pinned to its queue after failures.
        run.excludedNodes = step.excludedNodes ?? (cluster.hasOtherFaults(than: .join) ? nil : [])
        var search = ClaimSearch(key: run.scopedKey, claimant: machine.id)
        if let arbiter = search.nextArbiter(among: machine.peers) { run.arbiters = [arbiter] }
        return run
    }

    private var currentRun: SimulatedRun {
        guard let run = Self.current?.run else { preconditionFailure("a step runs outside of supervise") }
        return run
    }

    func fetchInputs(
        of step: inout StepRun, in pins: LayerPins, _ observer: StepRequest.Observer
    ) async throws -> Int? {
        let run = currentRun
        await beforeGC()
        let failure = try await callback {
            machine.store.fetch(run.inputs, while: { run.phase == .fetching }, then: $0)
        }
        switch failure {
        case .inputLost(let index): return index
        case .diskFull: throw SimulatedStore.diskFull
        case nil:
            if run.cost.takesSlot { run.phase = .queued(since: cluster.now) }
            return nil
        }
    }

    func run(
        _ step: StepRun, _ observer: StepRequest.Observer, _ share: StepResourceOptions
    ) async throws -> [LayerChain?] {
        let run = currentRun
        guard machine.isUp else { throw CancellationError() }
        run.phase = .running
        if run.cost.takesSlot { cluster.checker.slotGranted(to: run, before: machine.queuedRuns) }
        if machine.refusesSteps { throw VertexFailure("no runtime", cause: .node(.runtime)) }
        try await reclaimSpace(for: run)
        guard let mounts, !step.operation.cacheMounts.isEmpty else { return [try await execute(run, share)] }
        var context = step.context(on: machine.id, named: "", observer)
        if cluster.settings.defect == .noRequiredWrites { context.mountRequirements = MountRequirements() }
        if cluster.settings.defect == .noSnapshots { context.mountRequirements.mayMove = false }
        func uses(locking: Bool) -> [CacheMountUse] {
            step.operation.cacheMounts.map {
                CacheMountUse(
                    id: $0.id, rootKey: Digest.of($0.id.utf8), sharing: locking ? $0.sharing : .shared, writes: true)
            }
        }
        let lease = try await mounts.acquire(
            uses(locking: cluster.settings.defect != .noLocks),
            sources: StepSources(command: step.operation.exec.meta.args),
            context: context)
        let result: LayerChain
        do {
            try context.willStart(lease.writes, lease.branches)
            let number = cluster.mounts.began(run, uses(locking: true), in: lease.paths)
            defer { cluster.mounts.ended(number, of: run, in: lease.paths) }
            let output: LayerChain
            do { output = try await execute(run, share) } catch {
                cluster.mounts.aborted(number)
                let full: OperationError = .diskFull(arguments: [], code: nil, path: "", bytesFree: 0)
                lease.abort(error as? VertexFailure == SimulatedStore.diskFull ? full : error)
                throw error
            }
            if let layer = output.layers.last { cluster.mounts.made(layer, by: number) }
            result = output
        } catch {
            await lease.release()
            throw error
        }
        await lease.release()
        return [result]
    }

    private func execute(_ run: SimulatedRun, _ share: StepResourceOptions) async throws -> LayerChain {
        cluster.checker.runStarted(run)
        if run.cost.takesSlot {
            defer { machine.cpu.remove(run) }
            try await callback { done in machine.cpu.add(run) { done(()) } }
            try report(run, to: share)
        } else {
            try await clock.sleep(for: .seconds(run.cost.seconds))
        }
        try await reclaimSpace(for: run)
        return machine.store.addOutput(of: run)
    }

    /// Reports the usage of a run of a `MixedWorkload`, and throws if it was killed.
    private func report(_ run: SimulatedRun, to share: StepResourceOptions) throws {
        guard let mixed = cluster.settings.mixed else { return }
        let (cost, capacity) = (run.cost, mixed.nodes[machine.number].memoryBytes)
        var usage = StepUsage(
            seconds: cost.seconds, cpuSeconds: cost.seconds * cost.cpus,
            peakBytes: run.killedAtBytes ?? cost.memoryBytes)
        usage.availableBytes = capacity
        guard run.killedAtBytes != nil else {
            if mixed.policy == .resources { share.reportUsage(usage, nil) }
            return
        }
        // Every policy retries a killed step alone on its node.
        share.reportUsage(usage, .nodeOutOfMemory)
        throw OperationError.limitExceeded(.memory(totalBytes: capacity), arguments: [], code: 137)
    }

    private func reclaimSpace(for run: SimulatedRun) async throws {
        await beforeGC()
        guard machine.store.reclaimSpace(for: run.cost.bytes) else { throw SimulatedStore.diskFull }
    }
}
