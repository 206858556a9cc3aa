internal import CacheMounts
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import ContentStore
internal import Coordinator
internal import Execution
internal import GitSource
internal import Interfaces
internal import Login
internal import Processes
internal import Registry
internal import Sodium
internal import Tasks
internal import Worker

/// The parts of a node that run steps, for any coordinator.
struct StepParts: Sendable {
    let slots: Slots
    let mounts: ClusterMounts
    let containers: ContainerExecutor
    let repositories: GitSource
    let shares: NodeShares
    let capabilities: LocalCapabilities
    let probe: RuntimeProbe
    let health: RuntimeHealth
    let executor: Executor

    init(_ base: ClusterParts, _ cache: CacheParts, _ sources: SourceParts) throws {
        let (settings, stores, cluster, logger) = (base.settings, base.stores, base.cluster, base.logger)
        let stepSettings = settings.stepConfiguration(
            registry: sources.registry, scopes: base.live.scopes, logger: logger)
        slots = Slots.ofSteps(
            count: settings.worker.slots, spare: settings.worker.spareSlots, lendsSlots: settings.worker.lendsSlots,
            in: stepSettings, clock: cluster.clock)
        var mountSettings = settings.mounts
        mountSettings.scopes = base.live.scopes
        mounts = try ClusterMounts(
            MountDirectories(root: stores.root, mountSettings, fetcher: cache.fetcher, disk: cache.disk), mountSettings,
            claims: base.claimClient, invalidations: cache.invalidations, maps: base.peers.maps,
            isDraining: { cluster.isDraining }, seed: RandomBytes.seed(), jobs: base.jobs, logger: logger)
        containers = try ContainerExecutor(
            configuration: stepSettings, snapshots: stores.snapshots, cacheMounts: mounts)
        repositories = try GitSource(
            snapshots: stores.snapshots, directory: stores.root + "/git", limits: sources.registry.limits(for:),
            memory: containers.limitGit(in:), blobPath: { stores.blobs.path(of: $0) })
        shares = NodeShares(
            policies: base.live.scopes, memoryBytes: Int(clamping: containers.machineMemoryBytes ?? 0),
            cpus: CPULimit.count)
        capabilities = settings.capabilities(of: base.root.selfID, steps: containers, following: base.settingsService)
        probe = RuntimeProbe(steps: containers, snapshots: stores.snapshots)
        health = RuntimeHealth(probe: probe, jobs: base.jobs, logger: logger) { [requests = base.loadRequests] in
            requests.put(())
        }
        executor = Executor(
            runner: WorkerStepRunner(
                steps: containers, images: sources.images, repositories: repositories, records: cache.records,
                fetcher: cache.fetcher, disk: cache.disk, health: health, capabilities: capabilities, dialer: cluster,
                usage: base.counters.scopes, users: cache.resultUsers, loader: sources.loader, jobs: base.jobs,
                logger: logger),
            layers: stores.snapshots, records: cache.records, slots: slots, claimServer: base.claims, dialer: cluster,
            clock: cluster.clock, counters: base.counters, shares: shares,
            waitUntilRevoked: { [revoked = base.revoked] in try await revoked.waitUntilRevoked($0) }, jobs: base.jobs,
            logger: logger)
    }
}
