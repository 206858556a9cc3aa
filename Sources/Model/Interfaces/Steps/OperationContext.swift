package import ClusterModel
package import Tasks

/// The parts of the requesting build that an operation may use, besides its inputs.
package struct OperationContext: Sendable {
    /// Receives a step's output: stream 1 is stdout, 2 is stderr.
    ///
    /// Chunks are raw and may split lines and characters.
    package typealias Log = @Sendable (_ stream: Int, _ bytes: [UInt8]) -> Void
    /// Receives the progress of items within the operation.
    package typealias Progress = @Sendable (ProgressStatus) -> Void
    /// Receives a snapshot for each mount of a step or each action of a file operation, and the action that failed.
    package typealias FailureHandler = @Sendable (_ trees: [LayerChain?], _ action: Int?) -> Void

    /// The client's session, for secrets, SSH agents and registry credentials; nil if the build has none.
    package var session: (any StepSession)?
    /// Nil for an operation outside any build, such as a runtime probe.
    package var build: BuildIdentity?
    package var log: Log
    package var progress: Progress
    /// Whether the operation runs with `--no-cache`.
    ///
    /// Its cache mounts then start empty, once per build.
    package var ignoresCache = false
    /// Ids of cache mounts that start empty for this build because another of its steps ignores the cache.
    package var resetMounts: Set<String> = []
    /// Receives the snapshots of a failed operation; nil if no client will inspect them.
    package var onFailure: FailureHandler?
    /// Nil for no limit.
    package var diskLimit: StepDiskLimit?
    /// Receives the CPU time that a container has used since the last call; nil if nobody counts it.
    package var reportCPUTime: (@Sendable (Duration) -> Void)?
    /// Passes access marks between the operation and its cache mounts.
    package var secretUse = SecretUse()
    /// The sources to which its clients have proved their access; an ancestor's cache mount may derive from these.
    package var provenSources: Set<SourceID> = []
    package var mountRequirements = MountRequirements()
    /// Whether a cancellation comes from the cluster, such as the loss of the coordinator, and not from a client.
    package var isInterrupted: @Sendable () -> Bool = { false }
    /// Nil if a rootless node must abort a step at a call that needs root, because another member may have root.
    package var failedRootCalls: FailedRootCalls?
    /// Called when a step has its cache mounts, before its process starts; an error fails the step.
    ///
    /// `branches` is as in `StepStart`.
    package var willStart: @Sendable (_ writes: [MountWrite], _ branches: [String]) throws -> Void = { _, _ in }

    package init(
        session: (any StepSession)? = nil, build: BuildIdentity? = nil,
        log: @escaping Log = { _, _ in }, progress: @escaping Progress = { _ in }
    ) {
        self.session = session
        self.build = build
        self.log = log
        self.progress = progress
    }

    /// The entitlements that the operation may use.
    package var entitlements: Set<Entitlement> { build?.entitlements ?? [] }

    /// The cache scope that the operation writes to.
    package var scope: CacheScope { build?.scope ?? .root }
}

/// The limit of what one step may write to its node's disk.
package struct StepDiskLimit: Hashable, Sendable {
    package var bytes: Int64
    /// Whether the limit is this low because other programs have filled the disk; another node may then run the step.
    package var isReducedByFullDisk: Bool
    /// The message for a limit that is the share of the step's cache scope; nil for the node's own limit.
    package var shareMessage: String?

    package init(bytes: Int64, isReducedByFullDisk: Bool = false) {
        self.bytes = bytes
        self.isReducedByFullDisk = isReducedByFullDisk
    }

    package init(_ share: DiskShareError) {
        self.init(bytes: share.limitBytes)
        shareMessage = share.description
    }
}
