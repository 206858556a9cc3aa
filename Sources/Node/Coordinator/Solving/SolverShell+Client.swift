package import ClusterModel
internal import Execution
internal import Interfaces
internal import Provenance
internal import Telemetry

extension SolverShell {
    /// What the shell needs to know of a build that it solves for.
    package struct Client: Sendable {
        var identity: BuildIdentity
        var session: (any ClientSession)?
        var progress: BuildProgress
        /// Other sessions of this node's clients, whose directories the build's graphs may read.
        var findSession: BuildRequest.SessionFinder = { _ in nil }
        /// Caches outside the cluster that the build reads.
        var imports: [RemoteCacheImports] = []
        /// What its client may still look into.
        var debugSnapshots = DebugSnapshots()
        /// Where its steps ran before, so that others run them now.
        var antiAffinity = StepAntiAffinity()
        /// Ids of the cache mounts of its steps that ignore the cache: as in BuildKit, they are reset for all its steps.
        var resetMounts: Set<String> = []
        var limits = BuildLimits()
        /// Names it in the log and in its trace.
        var scope = BuildScope.current
        var traits = ClientTraits()
        /// Tells steps that the build has moved to another home.
        var link: RequesterConnection?
        /// Lets the results that are made here outlive this node.
        var checkpoints: CheckpointReplicator?
        /// The generation of all results that the build refreshes, so that one of two concurrent builds wins throughout.
        var generation: Int64 = 0
        /// Whether it has steps that ignore the cache.
        var refreshes = false
        /// The nodes that crashed while they ran its steps.
        var crashes = StepCrashes()
        /// The nodes on which its steps were placed.
        var executors: Set<PeerID> = []
    }
}

extension SolverShell.Client {
    /// A build without a client session, remote caches or limits.
    package init(identity: BuildIdentity) { self.init(identity: identity, session: nil, progress: BuildProgress()) }
}
