package import ClusterModel

/// What an operation may use of the build that asked for it, besides its inputs.
package struct OperationContext: Sendable {
    /// Where output of a step goes: 1 is stdout, 2 is stderr.
    ///
    /// Pieces are raw and may split lines and characters.
    package typealias Log = @Sendable (_ stream: Int, _ bytes: [UInt8]) -> Void
    /// Receives the progress of items within the operation.
    package typealias Progress = @Sendable (ProgressStatus) -> Void
    /// One tree for each mount of a step, or each action of a file op, and the action that failed.
    package typealias FailureHandler = @Sendable (_ trees: [LayerChain?], _ action: Int?) -> Void

    /// The client's session: secrets, SSH agents, registry credentials; nil when no client is behind the build.
    package var session: (any StepSession)?
    /// Nil for an operation outside any build, such as a runtime probe.
    package var build: BuildIdentity?
    package var log: Log
    package var progress: Progress
    /// Whether the build wants this operation done as if for the first time: cache mounts begin empty, once a build.
    package var ignoresCache = false
    /// Ids of cache mounts that begin empty for this build because another of its steps ignores the cache.
    package var resetMounts: Set<String> = []
    /// Takes what a failed operation leaves behind; nil where nobody will look into it.
    package var onFailure: FailureHandler?
    /// How much the operation may write; nil for no limit.
    package var diskLimit: StepDiskLimit?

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
}

/// How much one step may write to the disk of its node.
package struct StepDiskLimit: Hashable, Sendable {
    /// The limit in bytes.
    package var bytes: Int64
    /// Whether the limit is this low because other programs have filled the disk; another node may then run the step.
    package var isReducedByFullDisk: Bool

    /// A limit of `bytes`.
    package init(bytes: Int64, isReducedByFullDisk: Bool = false) {
        self.bytes = bytes
        self.isReducedByFullDisk = isReducedByFullDisk
    }
}
