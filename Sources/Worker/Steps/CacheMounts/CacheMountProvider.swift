package import ClusterModel
package import Interfaces
package import LLB
package import OCI
package import Transfer

/// One step's use of one cache mount.
package struct CacheMountUse: Sendable {
    /// The mount's `id`, for messages and settings.
    package let id: String
    /// Derived from the ID and the initial content; equal on all nodes and in all scopes.
    package let rootKey: Digest
    package let sharing: Pb_CacheSharingOpt
    /// False if the step mounts it read-only.
    package let writes: Bool
    /// Describes the use for `du`.
    package var text = ""
    /// Gives an empty directory the mount's initial content, as with `from=`; blocks its thread.
    package var fill: @Sendable (_ path: String) throws -> Void = { _ in }

    package init(id: String, rootKey: Digest, sharing: Pb_CacheSharingOpt, writes: Bool) {
        self.id = id
        self.rootKey = rootKey
        self.sharing = sharing
        self.writes = writes
    }
}

/// The directories that one step has for its cache mounts.
package struct CacheMountLease: Sendable {
    /// The directory of each use.
    package var paths: [String] = []
    /// The writes that the step's result must name.
    package var writes: [MountWrite] = []
    /// See `StepStart.branches`.
    package var branches: [String] = []
    /// Drops the directory at a path once no step uses it, because this step has written too much to it.
    package var discard: @Sendable (_ path: String) -> Void = { _ in }
    /// Reports, before `release`, that the step has started and has no result.
    package var abort: @Sendable (_ error: any Error) -> Void = { _ in }
    /// Ends the lease, after the step's processes have ended; it is called once.
    package var release: @Sendable () async -> Void = {}

    package init() {}
}

/// The reason why a step cannot start on this node with the writes to cache mounts that it depends on.
package enum CacheMountError: Error, Hashable, Sendable {
    /// No branch has these writes together with the others, so their steps have to run again.
    ///
    /// The `emptied` mounts have them only beside outputs of other sources, so those steps must start empty.
    case missing([MountWrite], emptied: [UInt64] = [])
    /// Only that node has them, and they cannot be copied now.
    case elsewhere(PeerID)
}

/// Gives steps the directories of their cache mounts.
package protocol CacheMountProvider: Sendable {
    /// Waits for the directories; `uses` have distinct keys in ascending order, which prevents deadlocks.
    ///
    /// - Throws: `CacheMountError`, `CancellationError`, or the error of a use's `fill`.
    func acquire(
        _ uses: [CacheMountUse], sources: StepSources, context: OperationContext
    ) async throws -> CacheMountLease
}
