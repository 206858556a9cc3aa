package import Cluster
package import ClusterCache
internal import ClusterModel
internal import ContentStore
package import Execution
package import ImageSource
package import Interfaces
package import Logging
package import OCI
package import Provenance
internal import Registry
internal import Snapshots
internal import Worker

/// The parts of a node that lead the builds of its own clients.
package struct Coordinator: Sendable {
    let dialer: any PeerDialer
    package let solver: SolverShell
    /// Finds free slots for the steps in this node's queue, whoever their home is.
    package let rebalancer: Rebalancer
    /// Keeps and shares the run times of steps.
    package let times: DurationSharing
    let snapshots: SnapshotStore
    let blobs: ContentStore
    var fetcher: LayerFetcher
    let integrity: StoreIntegrity
    let exports: PeerExportService
    let metadata: SourceMetadata
    /// Digests of what operations read, for this node's builds and for peers that ask.
    package let contents: ContentDigests
    package let local: LocalSources
    /// Copies of them, for other homes.
    package let contextReplicator: ContextReplicator
    package let downloads: HTTPSource
    /// What made the inputs that builds give each other.
    let inputProvenance = InputProvenance()
    let platforms: [Platform]
    /// Whether members may ask for secrets and logins of this node's clients: only those that have proved a cluster key.
    let hasClusterKey: Bool
    /// Containers that clients start by hand run beside the steps, with their tasks among the node's.
    let steps: ContainerExecutor
    let capabilities: LocalCapabilities
    package let scheduler: SchedulerShell
    private let unplacedWaiter: UnplacedStepWaiter
    let disk: GarbageCollector
    let jobs: TaskRegistry
    /// Makes the giver of copies for the build with a reference; nil if this node gives none.
    let makeCheckpointReplicator: @Sendable (String) -> CheckpointReplicator?
    let logger: Logger

    /// What the node's operator adds to the provenance of builds.
    let provenanceFields: CustomProvenanceFields
    let frontends: FrontendRestrictions

    /// Makes the directories of downloads and contexts below the root, if they are not there.
    ///
    /// `platforms` are those that this node runs steps for. Without `copiesContexts` it gives no other node a copy of a
    /// client's directory or of a running build's results, and looks for none.
    package init(
        stores: NodeStores, executing: ExecutionParts, cluster: ClusterShell, jobs: TaskRegistry, platforms: [Platform],
        hasClusterKey: Bool, replicatesContexts: Bool, placementTimeout: Duration, provenanceFields: CustomProvenanceFields,
        frontends: FrontendRestrictions,
        logger: Logger
    ) throws {
        dialer = cluster
        (snapshots, blobs) = (stores.snapshots, stores.blobs)
        (fetcher, exports) = (executing.fetcher, executing.exports)
        integrity = executing.integrity
        self.platforms = platforms
        self.hasClusterKey = hasClusterKey
        self.provenanceFields = provenanceFields
        self.frontends = frontends
        self.logger = logger
        self.jobs = jobs
        (steps, disk) = (executing.runner.steps, executing.disk)
        capabilities = executing.runner.capabilities
        makeCheckpointReplicator = {
            replicatesContexts
                ? CheckpointReplicator(build: $0, stores: stores, executor: executing.executor, mounts: executing.mounts) : nil
        }

        let layouts = OCILayoutSource(loader: executing.loader)
        downloads = try HTTPSource(
            content: blobs, snapshots: snapshots, cacheDirectory: stores.root + "/downloads",
            limits: executing.exports.runner.registry.limits)
        contextReplicator = ContextReplicator(
            dialer: cluster, snapshots: snapshots, fetcher: fetcher, jobs: jobs, logger: logger)
        local = try LocalSources(
            root: stores.root + "/contexts", snapshots: snapshots, contextReplicator: replicatesContexts ? contextReplicator : nil,
            integrity: integrity)
        contents = ContentDigests(snapshots: snapshots, integrity: integrity, dialer: cluster)
        metadata = SourceMetadata(
            images: executing.images, layouts: layouts, downloads: downloads, repositories: executing.repositories)
        let (executor, clock) = (executing.executor, cluster.clock)
        rebalancer = Rebalancer(executor: executor, dialer: cluster, clock: clock)
        scheduler = SchedulerShell(executor: executor, dialer: cluster, clock: clock)
        let dispatcher = Dispatcher(
            scheduler: scheduler, executor: executor, dialer: cluster, clock: clock, hasClusterKey: hasClusterKey,
            placementTimeout: placementTimeout, jobs: jobs, logger: logger)
        (unplacedWaiter, times) = (dispatcher.unplacedWaiter, dispatcher.times)
        solver = SolverShell(
            dispatcher: dispatcher,
            sources: SourceIdentification(
                images: executing.images, layouts: layouts, downloads: downloads,
                repositories: executing.repositories, local: local, contents: contents, dialer: cluster,
                records: executing.records, disk: executing.disk),
            leases: executing.leases, dialer: cluster, clock: clock, jobs: jobs, logger: logger)
    }

    /// The steps of this node's builds that wait for a node, by the architecture that they need.
    package var unplacedSteps: [String: Int] { unplacedWaiter.waiting }

    /// Answers questions of steps on other nodes for this node's clients.
    package var sessions: SessionServer {
        SessionServer(session: { [solver] in await solver.session(of: $0) }, hasClusterKey: hasClusterKey)
    }
}
