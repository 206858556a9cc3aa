internal import CacheMounts
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Coordinator
internal import Execution
internal import Gossip
internal import Logging
internal import OCI
internal import Scheduler
internal import Solver
internal import SwiftProtobuf
internal import Tasks

/// A node's real `SolverShell`, `Dispatcher`, `SchedulerShell`, `Executor`, `ClusterMounts` and `ReplicatedMaps`.
///
/// They run on a simulated machine, and exchange their real messages over `BuildNetwork`.
///
/// This type and the adapters beside it are `@unchecked Sendable` because all their tasks run on the simulation's one
/// thread (`DeterministicExecutor`).
final class NodeShells: @unchecked Sendable {
    /// The time for which a client holds a build's result.
    private static let exportDelay = Duration.milliseconds(100)

    private unowned let node: SimulatedNode
    private let clock: VirtualClock
    private let jobs = TaskRegistry()
    /// The jobs of `maps`, which stop earlier.
    private let mapJobs = TaskRegistry()
    private let dialer: SimulatedDialer
    private let maps: ReplicatedMaps
    private let runner: SimulatedRunner
    private let claimServer = ClaimServer()
    let disk: SimulatedMountDisk
    /// Nil unless the workload has cache mounts.
    private let mounts: ClusterMounts?
    private let executor: Executor
    private let scheduler: SchedulerShell
    private let solver: SolverShell
    private var services = PeerServiceRegistry()
    /// The number of calls from peers in progress, and of those that delay a drain.
    private var calls = (all: 0, delayingDrain: 0)
    /// The layers on this node that its builds still need; refreshed before each GC that a step causes, and periodically.
    private(set) var neededLayers: Set<Int> = []

    init(_ node: SimulatedNode) {
        self.node = node
        let settings = node.cluster.settings
        let logger = Logger(label: "simulation") { _ in SwiftLogNoOpLogHandler() }
        clock = VirtualClock(node.cluster)
        dialer = SimulatedDialer(node, clock: clock)
        let mapDialer = SimulatedDialer(node, clock: clock, isIsolated: settings.defect == .noReplication)
        maps = ReplicatedMaps(
            storage: SimulatedMapStorage(), dialer: mapDialer, seed: settings.seed, jobs: mapJobs, logger: logger)
        let users = ResultUsers()
        guard
            let invalidations = try? Invalidations(
                maps: maps, users: users, seed: settings.seed ^ node.id.rawValue, sweep: { _ in })
        else {
            preconditionFailure("cannot open a map that has no file")
        }
        let cache = SimulatedCache(node, invalidations: invalidations)
        disk = SimulatedMountDisk(node, clock: clock)
        var mountSettings = MountSettings()
        // So that the scopes of a script have the most ancestors to inherit from.
        mountSettings.sharesRootScope = true
        if settings.defect == .noSnapshots { mountSettings.local = ["*"] }
        let claims = ClaimClient(
            claimServer: claimServer,
            dialer: SimulatedDialer(node, clock: clock, isIsolated: settings.defect == .noMountSearch),
            logger: logger)
        mounts =
            settings.cacheMounts == nil
            ? nil
            : try? ClusterMounts(
                disk, mountSettings, claims: claims, invalidations: invalidations, maps: maps,
                isDraining: { [dialer] in dialer.isDraining },
                seed: SplitMix64.mix(settings.seed) &+ node.id.rawValue << 32, jobs: jobs, logger: logger)
        runner = SimulatedRunner(node, mounts: mounts, clock: clock)
        let (slots, memory) = (settings.slots(of: node.number), settings.announcedMemory(of: node.number))
        executor = Executor(
            runner: runner, layers: cache, records: cache,
            slots: Slots(
                count: slots, spare: SlotQueue.spareSlots(beside: slots), lendsSlots: memory != nil, clock: clock,
                memory: { memory.map { StepMemory(heldBytes: 0, totalBytes: $0.totalBytes) } }),
            claimServer: claimServer, dialer: dialer, clock: clock, counters: RuntimeCounters(), jobs: jobs,
            logger: logger)
        scheduler = SchedulerShell(executor: executor, dialer: dialer, clock: clock)
        let dispatcher = Dispatcher(scheduler: scheduler, executor: executor, placementTimeout: .zero, logger: logger)
        solver = SolverShell(
            dispatcher: dispatcher, sources: cache,
            leases: LeaseRenewal(dialer: dialer, interval: LeaseRenewal.defaultInterval, logger: logger), users: users,
            mounts: mounts)

        ExecutionService(executor: executor) { _ in nil }.register(in: &services)
        claimServer.register(in: &services)
        mounts?.register(in: &services)
        services.register(unary: .offer) { [scheduler] request, peer in
            try await scheduler.serve(request, from: peer)
        }
        services.register(unary: .profiles) { [scheduler] request, _ in try await scheduler.serveProfiles(request) }
        services.register(unary: .lease) { (request: Peerbuild_Peer_V1_LeaseRequest, _) in
            _ = cache.lease(layers: try request.layers.map(PeerMessage.digest), to: request.owner, releasing: [])
            return Peerbuild_Peer_V1_LeaseResponse()
        }

        runner.beforeGC = { [unowned self] in await refreshNeededLayers() }
        if settings.defect != .noRebalancing { jobs.start { [scheduler] in await scheduler.run() } }

        maps.register(in: &services)
        mapJobs.start { [maps] in await maps.run() }
    }

    /// The steps that have a slot, and those that wait for one.
    var load: (running: Int, queued: Int) { executor.slots.current }

    /// The number of steps that have a slot, wait for one, or fetch their inputs.
    var stepCount: Int {
        let load = executor.waiting.load(of: executor.slots)
        return load.running + load.queued
    }

    /// The number of steps that a drain waits for.
    var drainingStepCount: Int { max(calls.delayingDrain, load.running + load.queued) }

    /// The unfinished runs, oldest first.
    var runs: [SimulatedRun] { runner.runs }

    /// Whether nothing is left of any build; an open call would be a leaked claim or step.
    var isEmpty: Bool {
        let vertices = Promise<Int>()
        jobs.start { [solver] in vertices.fulfil(await solver.held.vertices) }
        node.cluster.tasks.runUntilIdle()
        return (try? vertices.outcome?.get()) == 0 && runs.isEmpty && stepCount == 0 && calls.all == 0
    }

    /// Runs a build with this node as its coordinator.
    func start(_ build: BuildWorkload.Build) {
        jobs.start { [self] in
            var identity = BuildIdentity(id: build.id)
            if node.cluster.settings.defect != .noScopes { identity.scope = build.scope }
            identity.project = UInt64(build.index % 3)
            await solver.begin(SolverShell.Client(identity: identity))
            let result: Result<Assignment.Input, VertexFailure>
            do {
                result = .success(try await solver.result(of: build.target, in: build.graph, for: build.id))
            } catch {
                result = .failure(VertexFailure("\(error)"))
            }
            let hasEnded = node.finish(build.id, with: result)
            try? await clock.sleep(for: Self.exportDelay)
            await solver.end(build.id, hasSucceeded: (try? result.get()) != nil)
            if let mounts, let bucket = node.cluster.mounts.bucket {
                await bucket.upload(from: mounts, layers: disk, isDrain: true)
            }
            if hasEnded { node.cluster.returned(build, from: node) }
        }
    }

    /// Serves a call from a peer, as `PeerServer` does.
    func serve(_ service: PeerService, from peer: PeerID, on stream: any PeerStream) {
        guard let handler = services[service.name]?.handler, service != .claim || !node.refusesClaims else {
            return stream.reset()
        }
        let delaysDrain = service.delaysDrain ? 1 : 0
        calls = (calls.all + 1, calls.delayingDrain + delaysDrain)
        jobs.start { [self] in
            do { try await handler(stream, peer) } catch { stream.reset() }
            calls = (calls.all - 1, calls.delayingDrain - delaysDrain)
        }
    }

    /// Adds the run time of a step from an earlier build to the estimates.
    func recordRunTime(of name: String, seconds: Double) {
        jobs.start { [scheduler] in await scheduler.learn(name, in: .root, isShared: false) { $0.add(seconds: seconds) }
        }
    }

    private func refreshNeededLayers() async {
        guard node.store.capacity != nil else { return }
        neededLayers = Set(await solver.neededLocalLayers.map(\.layerNumber))
    }

    /// Called every `BuildChecker.interval` while builds are running.
    func tick() {
        if node.store.capacity != nil { jobs.start { await self.refreshNeededLayers() } }
    }

    func peerJoined(_ peer: NodeInfo) {
        let change = MemberChange(kind: .joined, member: dialer.member(peer))
        mapJobs.start { [maps] in await maps.memberChanged(change) }
    }

    func peerLost(_ peer: PeerID) {
        let hasLeft = node.cluster[peer].drain != nil
        let change = MemberChange(kind: .died, member: dialer.member(node.cluster[peer].info))
        mapJobs.start { [maps] in await maps.memberChanged(change) }
        jobs.start { [claimServer, solver, mounts] in
            await claimServer.nodeLost(peer, hasLeft: hasLeft)
            await mounts?.nodeLost(peer, hasLeft: hasLeft)
            await solver.nodeLost(peer, hasLeft: hasLeft)
        }
    }

    func stopReplication() { Task { [mapJobs] in await mapJobs.stop() } }

    /// Ends the steps of other coordinators, as a drain does near its timeout.
    func evictSteps() { executor.evictions.evict() }

    /// Stops all work without notifying any peer.
    ///
    /// The node's streams are broken before its cancelled tasks run, so no peer sees them end.
    func crash() {
        let builds = node.builds.map(\.id)
        stopReplication()
        Task { [jobs] in await jobs.stop() }
        Task { [solver] in for build in builds { await solver.end(build) } }
    }
}

/// The simulation's time as a `NodeClock`.
final class VirtualClock: NodeClock, @unchecked Sendable {
    /// The wall-clock time at the start of a simulation: any time after 1970, so that no run has the id 0.
    private static let epochNanoseconds: Int64 = 1_800_000_000_000_000_000

    private unowned let cluster: BuildCluster

    init(_ cluster: BuildCluster) { self.cluster = cluster }

    var elapsed: Duration { cluster.now - .zero }

    /// No two readings are equal, because the time at which a run ends identifies it.
    var unixNanoseconds: Int64 {
        cluster.unixNanoseconds = max(cluster.unixNanoseconds + 1, Self.epochNanoseconds + cluster.now.nanoseconds)
        return cluster.unixNanoseconds
    }

    func sleep(for duration: Duration) async throws {
        try await callback { done in cluster.after(duration) { done(()) } }
    }
}

/// Suspends until the simulation calls `body`'s argument; throws `CancellationError` if the task is cancelled first.
func callback<Value: Sendable>(_ body: (_ done: @escaping (Value) -> Void) -> Void) async throws -> Value {
    try Task.checkCancellation()
    let promise = Promise<Value>()
    body { promise.fulfil($0) }
    return try await promise.value
}
