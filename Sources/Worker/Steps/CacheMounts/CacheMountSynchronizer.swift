package import Interfaces
package import Transfer

/// One step's use of one cache mount.
package struct CacheMountUse: Sendable {
    /// The name that the step gives, for people and for settings.
    package let id: String
    /// Equal on all nodes for an equal name with equal initial content.
    package let key: String
    /// False if the step mounts it read-only.
    package let writes: Bool
    /// Whether a new directory is filled from a tree of the build, as with `from=`.
    package let hasInitialContent: Bool
    /// The `--no-cache` build for which the mount begins empty.
    package let resetBy: String?
    /// The step's command and source files.
    package let sources: StepSources
}

/// What a keeper has decided for a step before the step leases a directory.
package struct CacheMountPlan: Sendable {
    /// Creates the leased directory with the mount's initial content.
    package typealias Create = @Sendable () async throws -> Void
    /// Brings the leased directory up to date and counts the step as its user, unless it throws.
    package typealias Enter = @Sendable (CacheMountDirectory, _ create: @escaping Create) async throws -> Void

    /// Names a reset of the mount that is due on this node: its directories are given up, once for each name.
    let reset: String?
    let enter: Enter

    /// Makes a plan; `reset` is nil if the node's directories stay.
    package init(reset: String?, enter: @escaping Enter) {
        self.reset = reset
        self.enter = enter
    }
}

/// The directories of cache mounts, for a keeper.
package struct CacheMountStore: Sendable {
    /// A leased directory, which need not exist, and the end of the lease.
    package typealias Lease = (directory: CacheMountDirectory, release: @Sendable () -> Void)

    /// Those that were there at the start.
    package let directories: [CacheMountDirectory]
    /// Leases the directory that a `shared` step with a key would get; `reset` is as in `CacheMountPlan`.
    package let lease: @Sendable (_ key: String, _ reset: String?) async throws -> Lease
}

/// Keeps the directories of cache mounts in step with those of other nodes; the node implements it.
package protocol CacheMountSynchronizer: Sendable {
    /// Waits for a `locked` mount at other nodes; the result gives it back, and is called once, after `leave`.
    func lock(_ use: CacheMountUse) async throws -> @Sendable () -> Void
    /// Finds the writes of finished steps that a step has to see.
    ///
    /// - Throws: `CancellationError` only.
    func prepare(_ use: CacheMountUse, _ context: OperationContext) async throws -> CacheMountPlan
    /// Notes that a step which has entered is gone, whatever its outcome, before its lease ends.
    func leave(_ directory: CacheMountDirectory, _ use: CacheMountUse)
    /// Forgets a directory before its first file is removed; returns at once.
    func forget(_ directory: CacheMountDirectory)
    /// Removes the snapshots that belong to no directory any more; blocks its thread.
    func removeOrphanedSnapshots()
}
