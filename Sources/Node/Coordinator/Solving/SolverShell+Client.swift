internal import CacheMap
internal import ClusterCache
package import ClusterModel
internal import Execution
internal import Interfaces
internal import OCI
internal import Provenance
internal import Tasks
internal import Telemetry

extension SolverShell {
    /// The solver shell's state for one build.
    package struct Client: Sendable {
        /// The build's name in the solver, which no other build on this node ever has.
        ///
        /// Another client can reuse a reference while calls of the ended build still arrive or run. Under the same name,
        /// those would get its scope, session and remote caches.
        var id: BuildID
        var identity: BuildIdentity
        var session: (any ClientSession)?
        var progress: BuildProgress
        /// Other sessions of this node's clients, whose directories the build's graphs may read.
        var findSession: BuildRequest.SessionFinder = { _ in nil }
        /// The remote caches that the build imports.
        var imports: [RemoteCacheImports] = []
        /// The snapshots of failed steps that its client may inspect.
        var debugSnapshots = DebugSnapshots()
        var proxy = BuildProxy()
        var access = SourceAccess()
        let prefetched = PrefetchedRecords()
        /// The nodes that ran its steps before and are avoided now.
        var antiAffinity = StepAntiAffinity()
        /// Ids of the cache mounts of its steps that ignore the cache: as in BuildKit, they are reset for all its steps.
        var resetMounts: Set<String> = []
        /// Whether the build has `--no-cache` for all stages.
        var ignoresCache = false
        var limits = BuildLimits()
        /// Identifies the build in logs and traces.
        var trace = BuildTraceContext.current
        /// Nil in a simulation.
        var diskAccount: (any DiskAccount)?
        var traits = ClientTraits()
        /// Tells steps that the build has migrated to another coordinator.
        var link: RequesterConnection?
        /// Whether the build has failed because no node could run a step.
        var hasFailedThroughNodes: Bool = false
        /// Replicates the results that are built on this node, so that they outlive it.
        var checkpoints: CheckpointReplicator?
        /// The generation of all results that the build refreshes, so that one of two concurrent builds wins throughout.
        var generation: Int64 = 0
        /// Whether the node knows all invalidations from before the build; if not, its steps ignore the cache.
        let isCurrent = Promise<Bool>()
        /// Whether it has steps that replace their cached results.
        var refreshes = false
        /// The runs whose writes to cache mounts a step has missed, and that the build therefore replaces, by key.
        var lostWriters: [CacheKey: Lineage.Run] = [:]
        /// See `MountRequirements.emptied`.
        var emptiedMounts: Set<UInt64> = []
        /// The steps for which the client has asked to ignore the cache.
        var uncachedSteps: Set<Digest> = []
        /// The nodes that crashed while they ran its steps.
        var crashes = StepCrashes()
        var export: ExpectedExport?
        /// The nodes on which its steps were placed.
        var executors: Set<PeerID> = []
    }
}

extension SolverShell.Client {
    /// A build without a client session, remote caches or limits.
    package init(identity: BuildIdentity) {
        self.init(id: identity.id, identity: identity, session: nil, progress: BuildProgress())
    }
}
