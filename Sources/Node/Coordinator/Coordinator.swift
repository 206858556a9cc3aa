package import Authorization
package import Cluster
package import ClusterCache
internal import ClusterModel
internal import ContentStore
package import Contexts
package import Execution
package import ImageSource
package import Interfaces
package import Logging
package import OCI
package import Provenance
internal import Registry
internal import Snapshots
internal import Synchronization
internal import Worker

/// The components of a node that coordinate the builds of its own clients.
package struct Coordinator: Sendable {
    let dialer: any PeerDialer
    package internal(set) var solver: SolverShell
    let snapshots: SnapshotStore
    let blobs: ContentStore
    var fetcher: LayerFetcher
    let integrity: StoreIntegrity
    let exports: PeerExportService
    let metadata: SourceMetadata
    /// Computes content digests, for this node's builds and for peers.
    package let contents: ContentDigests
    package let local: LocalSources
    /// Replicates build contexts for failover.
    package let contextReplicator: ContextReplicator
    package let downloads: HTTPSource
    /// Tracks the requests that produced the inputs that builds pass to each other.
    let inputProvenance = InputProvenance()
    let platforms: [Platform]
    /// Peers may request secrets and credentials of this node's clients only in a cluster with a key.
    let hasClusterKey: Bool
    /// Runs gateway containers next to the steps.
    let steps: ContainerExecutor
    let capabilities: LocalCapabilities
    let usage: ScopeUsageCounters
    let shares: NodeShares
    package let scheduler: SchedulerShell
    let disk: GarbageCollector
    let jobs: TaskRegistry
    /// Creates the checkpoint replicator for a build reference; nil if replication is disabled.
    let makeCheckpointReplicator: @Sendable (String) -> CheckpointReplicator?
    let logger: Logger

    /// The operator's custom provenance fields.
    let provenanceFields: CustomProvenanceFields
    let frontends: FrontendRestrictions

    /// Creates the download and context directories below the root if they are missing.
    ///
    /// `platforms` are those that this node runs. Without `replicatesContexts`, the node neither replicates contexts
    /// and running builds' results, nor looks for context replicas.
    package init(
        stores: NodeStores, executing: ExecutionParts, cluster: ClusterShell, jobs: TaskRegistry, platforms: [Platform],
        hasClusterKey: Bool, replicatesContexts: Bool, placementTimeout: Duration,
        provenanceFields: CustomProvenanceFields,
        frontends: FrontendRestrictions, scopes: ScopePolicies,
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
        usage = executing.counters.scopes
        shares = executing.executor.shares
        makeCheckpointReplicator = {
            replicatesContexts
                ? CheckpointReplicator(
                    build: $0, stores: stores, mounts: executing.mounts, dialer: cluster, jobs: jobs) : nil
        }

        let layouts = OCILayoutSource(loader: executing.loader)
        downloads = try HTTPSource(
            content: blobs, snapshots: snapshots, cacheDirectory: stores.root + "/downloads",
            limits: executing.exports.runner.registry.limits(for:))
        contextReplicator = ContextReplicator(
            dialer: cluster, snapshots: snapshots, fetcher: fetcher, jobs: jobs, logger: logger)
        local = try LocalSources(
            root: stores.root + "/contexts", snapshots: snapshots,
            cluster: .init(
                replicator: contextReplicator, usesReplicas: replicatesContexts,
                recycle: { [disk] in await disk.recycle($0) }),
            integrity: integrity, scopes: scopes)
        contents = ContentDigests(snapshots: snapshots, integrity: integrity, dialer: cluster)
        metadata = SourceMetadata(
            images: executing.images, layouts: layouts, downloads: downloads, repositories: executing.repositories)
        let (executor, clock) = (executing.executor, cluster.clock)
        scheduler = SchedulerShell(executor: executor, dialer: cluster, clock: clock)
        let dispatcher = Dispatcher(
            scheduler: scheduler, executor: executor, dialer: cluster, clock: clock, hasClusterKey: hasClusterKey,
            placementTimeout: placementTimeout, jobs: jobs, logger: logger)
        solver = SolverShell(
            dispatcher: dispatcher,
            sources: SourceIdentification(
                metadata: metadata, local: local, contents: contents, dialer: cluster, records: executing.records,
                disk: executing.disk),
            leases: executing.leases, policies: scopes)
    }

    /// The steps of this node's builds that wait for a node, by the architecture that they need.
    package var unplacedSteps: [String: Int] { solver.dispatcher.unplacedSteps.withLock { $0 } }

    /// Serves the sessions of this node's clients to steps on other nodes.
    package var sessions: SessionServer {
        SessionServer(session: { [solver] in await solver.session(of: $0) }, hasClusterKey: hasClusterKey)
    }
}
