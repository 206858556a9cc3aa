package import Ports

/// One step's use of one cache mount.
package struct CacheMountUse: Sendable {
    /// The name that the step gives, for people and for settings.
    package let id: String
    /// Equal on all nodes for an equal name with equal initial content.
    package let key: String
    package let isLocked: Bool
    /// False if the step mounts it read-only.
    package let writes: Bool
    /// Whether a client starts the processes by hand: it wants to see the directory as it is, and nothing tells their success.
    package let isByHand: Bool
    /// The name of the step's build; empty for none.
    package let build: String
    /// The build without the cache for which the mount begins anew.
    package var renewal: String?
}

/// How a step's use of a cache mount ended.
package enum CacheMountOutcome: Sendable {
    case succeeded(Duration)
    /// The step failed, or was cancelled or killed.
    case failed
    /// The step never ran.
    case unused
}

/// The directories of cache mounts, for a keeper.
package struct CacheMountShelf: Sendable {
    /// Those that were there at the start.
    package let directories: [CacheMountDirectory]
    /// Leases the directory that the next step with a key would get, until `giveBack`; nil while a step uses the mount.
    package let borrow: @Sendable (_ key: String) -> (CacheMountDirectory, giveBack: @Sendable () -> Void)?
}

/// Keeps the directories of cache mounts in step with those of other nodes; the node implements it.
package protocol CacheMountKeeper: Sendable {
    /// Waits for a `locked` mount at other nodes; the result gives it back, and is called once, after `leave`.
    func lock(_ use: CacheMountUse) async throws -> @Sendable () -> Void
    /// Makes a directory ready for a step that has leased it; it may be missing before and after.
    ///
    /// - Throws: `CancellationError` only; then the step has not entered.
    func enter(
        _ directory: CacheMountDirectory, _ use: CacheMountUse, _ progress: @escaping OperationContext.Progress
    ) async throws
    /// Notes that a step which has entered is gone, before its lease ends.
    func leave(_ directory: CacheMountDirectory, _ use: CacheMountUse, _ outcome: CacheMountOutcome)
    /// Forgets a directory before its first file is removed; returns at once.
    func forget(_ directory: CacheMountDirectory)
    /// Removes the versions that belong to no directory any more; blocks its thread.
    func tidy()
}
