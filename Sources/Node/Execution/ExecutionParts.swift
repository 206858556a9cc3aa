package import CacheMounts
package import Cluster
package import ClusterCache
internal import ContentStore
internal import Files
package import GarbageCollection
package import GitSource
package import ImageSource
package import Interfaces
package import Logging
package import Registry
internal import Scheduler
package import Worker

/// The components of a node that run steps for the whole cluster and fetch their inputs.
package struct ExecutionParts: Sendable {
    package let counters = RuntimeCounters()
    package let disk: GarbageCollector
    package let slots: Slots
    /// The empty container that checks whether steps can run.
    package let probe: RuntimeProbe
    package let health: RuntimeHealth
    package let records: RecordIndex
    /// Verifies stored data and quarantines what is corrupt.
    package let integrity: StoreIntegrity
    package let reconciliation: RecordReconciliation
    package let claimServer: ClaimServer
    /// Synchronizes cache mounts with other nodes.
    package let mounts: ClusterMounts
    package let leases: LeaseRenewal
    package let fetcher: LayerFetcher
    package let loader: ImageLoader
    package let images: RegistryImageSource
    package let repositories: GitSource
    package let blobServer: BlobServer
    package let sharing: ImageShare
    package let savedBlobs: SavedBlobs
    package let exports: PeerExportService
    package let runner: WorkerStepRunner
    package let executor: Executor

    /// Creates and connects the components without starting any work.
    ///
    /// `spareSlots` are for small or high-priority builds; nil selects the default. `trees` sends directories to the
    /// clients of other coordinators; it is nil if the node has no client API.
    package init(
        slotCount: Int, spareSlots: Int?, leaseRenewalInterval: Duration, hasClusterKey: Bool, trees: (any TreeSender)?,
        diskLimits: DiskLimits, mountSettings: MountSettings, stores: NodeStores, steps: ContainerExecutor,
        capabilities: LocalCapabilities, registry: RegistryClient, cluster: any PeerDialer, digests: CacheMapShell,
        invalidations: Invalidations, shares: NodeShares, jobs: TaskRegistry, logger: Logger
    ) throws {
        let (snapshots, blobs) = (stores.snapshots, stores.blobs)
        disk = GarbageCollector(
            diskLimits, at: stores.root, jobs: jobs, logger: logger, meters: counters.meters,
            scopes: capabilities.scopes
        ) { [root = stores.root] in FileSystem.space(at: root) }
        slots = Slots(
            count: slotCount, spare: spareSlots ?? SlotQueue.spareSlots(beside: slotCount),
            clock: cluster.clock,
            memory: { [group = steps.cgroup] in
                StepMemory(
                    below: group.path, untrusted: group.untrusted, isUnified: group.isUnified, KernelFile.content(of:))
            })
        records = RecordIndex(
            store: stores.records, snapshots: snapshots, digests: digests, invalidations: invalidations,
            dialer: cluster, counters: counters, logger: logger)
        integrity = try StoreIntegrity(stores: stores, records: records, dialer: cluster, jobs: jobs, logger: logger)
        leases = LeaseRenewal(dialer: cluster, interval: leaseRenewalInterval, logger: logger)
        loader = ImageLoader(
            content: blobs, snapshots: snapshots, index: try LayerBlobIndex(directory: stores.root + "/layer-blobs"))
        let blobFetcher = BlobFetcher(
            content: blobs, proofs: loader.index.proofs, dialer: cluster, counters: counters,
            hasClusterKey: hasClusterKey, logger: logger)
        fetcher = LayerFetcher(
            snapshots: snapshots, blobs: blobFetcher, dialer: cluster, counters: counters, leases: leases,
            integrity: integrity, disk: disk, logger: logger)
        reconciliation = RecordReconciliation(
            store: stores.records, records: records, fetcher: fetcher, dialer: cluster, jobs: jobs, logger: logger)

        let resolutions = ResolutionCache()
        blobServer = BlobServer(fetcher: blobFetcher, registry: registry, disk: disk)
        sharing = ImageShare(fetcher: blobFetcher, registry: registry, resolutions: resolutions)
        savedBlobs = SavedBlobs(fetcher: blobFetcher, disk: disk, jobs: jobs)
        images = RegistryImageSource(registry: registry, loader: loader, resolutions: resolutions, sharing: sharing)
        repositories = try GitSource(
            snapshots: snapshots, directory: stores.root + "/git", limits: registry.limits(for:),
            blobPath: { blobs.path(of: $0) }, forwardAgent: { try await ForwardedAgent.withSocket($0, of: $1, $2) })
        exports = PeerExportService(
            runner: ExportRunner(
                loader: loader, registry: registry, fetcher: fetcher, workDirectory: stores.root + "/exports",
                savedImages: images.saved),
            dialer: cluster, trees: trees)

        probe = RuntimeProbe(steps: steps, snapshots: snapshots)
        health = RuntimeHealth(jobs: jobs, logger: logger) { [probe] in try await probe.run() }
        claimServer = ClaimServer()
        mounts = steps.synchronizeCacheMounts { [fetcher, disk, slots, claimServer, records] in
            ClusterMounts(
                $0, mountSettings, fetcher: fetcher, disk: disk, isIdle: { slots.current.running == 0 },
                claims: ClaimClient(claimServer: claimServer, dialer: cluster, logger: logger),
                invalidations: records.invalidations, jobs: jobs,
                logger: logger)
        }
        runner = WorkerStepRunner(
            steps: steps, files: FileOperations(snapshots: snapshots), images: images, repositories: repositories,
            records: records, fetcher: fetcher, prefetcher: Prefetcher(fetcher, jobs: jobs), disk: disk,
            health: health, capabilities: capabilities, dialer: cluster, logger: logger, usage: counters.scopes)
        executor = Executor(
            runner: runner, layers: snapshots, records: records, slots: slots, claimServer: claimServer,
            dialer: cluster,
            clock: cluster.clock, counters: counters, shares: shares, jobs: jobs, logger: logger)
    }
}
