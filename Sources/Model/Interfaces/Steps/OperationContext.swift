package import ClusterModel

/// What an operation may use of the build that asked for it, besides its inputs.
package struct OperationContext: Sendable {
    /// Where output of a step goes: 1 is stdout, 2 is stderr.
    ///
    /// Pieces are raw and may split lines and characters.
    package typealias Log = @Sendable (_ stream: Int, _ bytes: [UInt8]) -> Void
    /// Progress of one thing inside the operation, such as a blob that is pulled; `total` is 0 while unknown.
    package typealias Progress =
        @Sendable (_ id: String, _ name: String, _ current: Int64, _ total: Int64, _ done: Bool) -> Void

    /// One tree for each mount of a step, or each action of a file op, and the action that failed.
    package typealias LeaveBehind = @Sendable (_ trees: [LayerChain?], _ action: Int?) -> Void

    /// The client's session: secrets, SSH agents, registry credentials; nil when no client is behind the build.
    package var session: (any StepSession)?
    /// What the client allowed and the node permits, such as `network.host` and `security.insecure`.
    package var entitlements: Set<String>
    package var log: Log
    package var progress: Progress
    /// The build that the operation belongs to; empty when there is none.
    package var buildID = ""
    /// Whether the build wants this operation done as if for the first time: cache mounts begin empty, once a build.
    package var ignoresCache = false
    /// Ids of cache mounts that begin empty for this build because another of its steps ignores the cache.
    package var resetMounts: Set<String> = []
    /// Takes what a failed operation leaves behind; nil where nobody will look into it.
    package var leaveBehind: LeaveBehind?
    /// How much the operation may write; nil for no limit.
    package var diskLimit: StepDiskLimit?

    package init(
        session: (any StepSession)? = nil, entitlements: Set<String> = [],
        log: @escaping Log = { _, _ in }, progress: @escaping Progress = { _, _, _, _, _ in }
    ) {
        self.session = session
        self.entitlements = entitlements
        self.log = log
        self.progress = progress
    }
}
