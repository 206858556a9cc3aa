package import ClusterModel
package import Interfaces
internal import LLB
package import OCI
package import Transfer

/// One step's use of one cache mount.
package struct CacheMountUse: Sendable {
    /// The mount's `id`, for messages and settings.
    package let id: String
    /// Derived from the ID and the initial content; equal on all nodes and in all scopes.
    package let rootKey: Digest
    /// The scope of the step.
    package let scope: CacheScope
    /// False if the step mounts it read-only.
    package let writes: Bool
    /// Whether a new directory is seeded from a snapshot of the build, as with `from=`.
    package let hasInitialContent: Bool
    /// The ID of the `--no-cache` build for which the mount starts empty.
    package let resetBy: String?
    /// The step's command and source files.
    package let sources: StepSources
    /// The step's access mark, which the synchronizer exchanges with the mount's.
    package let secretUse: SecretUse
    /// For the step's scope and its ancestors, the generation of the newest revocation that affects them, or 0.
    package let revocations: [CacheScope: Int64]
    /// The number of earlier runs of the step whose writes were discarded after a conflict.
    package let conflicts: Int

    /// The key of the mount in the step's scope.
    package var key: String { key(in: scope) }

    /// Returns the key of the mount in the step's scope or an ancestor.
    ///
    /// A revocation changes the key, so that no replica on any node brings the earlier files back.
    package func key(in scope: CacheScope) -> String {
        let key = scope.storageKey(rootKey)
        guard let generation = revocations[scope], generation > 0 else { return key.hex }
        return Digest.of(Array("revocation \(generation) ".utf8) + key.bytes).hex
    }
}

/// A conflict with a concurrent step on another replica, for which the uncommitted writes to a directory are discarded.
package struct CacheMountConflict: Error, Hashable, Sendable, CustomStringConvertible {
    /// The mount's `id`.
    package let id: String
    /// A path in the mount at which the writes conflict.
    package let path: String

    package init(id: String, path: [UInt8]) {
        (self.id, self.path) = (id, String(decoding: path, as: UTF8.self))
    }

    package var description: String {
        "cache mount \(id): the changes at /\(path) conflict with those of a concurrent step on another replica"
    }
}

/// A `CacheMountSynchronizer`'s plan for a step, made before the step leases a directory.
package struct CacheMountPlan: Sendable {
    /// Creates the leased directory with the mount's initial content.
    package typealias Create = @Sendable () async throws -> Void
    /// Acquires the write lock for a step that is likely to conflict; the returned function releases it, once.
    package typealias Reserve = @Sendable (CacheMountDirectory) async throws -> @Sendable () -> Void
    /// Updates the leased directory and, unless it throws, registers the step as its user.
    ///
    /// It throws `CacheMountConflict` if the step needs another directory.
    package typealias Enter = @Sendable (CacheMountDirectory, _ create: @escaping Create) async throws -> Void

    /// Identifies a pending reset on this node; the mount's directories are discarded once for each value.
    let reset: String?
    /// Whether the step has to reserve its mounts: all of them, so that its commit never waits for another lock.
    let expectsConflict: Bool
    let reserve: Reserve?
    let enter: Enter

    /// Creates a plan; `reset` is nil if the node's directories are kept.
    package init(reset: String?, expectsConflict: Bool, reserve: Reserve?, enter: @escaping Enter) {
        self.reset = reset
        self.expectsConflict = expectsConflict
        self.reserve = reserve
        self.enter = enter
    }
}

/// The end of a step's use of a directory.
package struct CacheMountExit: Sendable {
    package let directory: CacheMountDirectory
    package let use: CacheMountUse
    /// Ends the lease; it is called once.
    ///
    /// The argument is nil when every later step will see the writes. Otherwise it is the reason why they were
    /// discarded: a `CacheMountConflict` or a `CancellationError`.
    package let ended: @Sendable ((any Error)?) -> Void
}

/// Gives a `CacheMountSynchronizer` access to the directories of cache mounts.
package struct CacheMountStore: Sendable {
    /// A leased directory, which need not exist, and the function that releases it.
    package typealias Lease = (directory: CacheMountDirectory, release: @Sendable () -> Void)

    let caches: CacheMounts

    /// Opens the directories below a node's root directory, and removes the unfinished ones.
    package init(root: String) throws { caches = try CacheMounts(root: root + "/cache-mounts") }

    /// The existing directories, and whether each is in use.
    package var directories: [(directory: CacheMountDirectory, isInUse: Bool)] { caches.existingDirectories() }

    /// Leases the directory that a `shared` step with a key would get; `reset` is as in `CacheMountPlan`.
    package func lease(_ key: String, _ reset: String?, for user: any CacheMountSynchronizer) async throws -> Lease {
        let lease = try await caches.acquire(key, .shared, resetFor: reset, synchronizer: user)
        return (caches.directory(at: lease.path), { caches.release(lease) })
    }

    /// Gives no further leases of a directory until the current ones have ended.
    package func close(_ directory: CacheMountDirectory) { caches.close(directory) }

    /// Removes a directory unless it is in use; returns whether it is gone, and blocks its thread.
    package func remove(_ name: String, for user: any CacheMountSynchronizer) -> Bool {
        caches.remove(name, synchronizer: user)
    }
}

/// Synchronizes the directories of cache mounts with other nodes.
package protocol CacheMountSynchronizer: Sendable {
    /// Returns the generation of the newest revocation that affects a scope; 0 if there is none.
    func revocationGeneration(in scope: CacheScope) -> Int64
    /// Acquires the cluster-wide lock of a `locked` mount; the returned function releases it, once, after `leave`.
    func lock(_ use: CacheMountUse) async throws -> @Sendable () -> Void
    /// Finds the writes of finished steps that a step has to see.
    ///
    /// - Throws: `CancellationError` only.
    func prepare(_ use: CacheMountUse, _ context: OperationContext) async throws -> CacheMountPlan
    /// Starts to commit the writes of a step that has ended, with any outcome, to the directories that it entered.
    ///
    /// They are in the order in which their locks are acquired.
    func leave(_ exits: [CacheMountExit])
    /// Forgets a directory before its removal begins; must not block.
    func forget(_ directory: CacheMountDirectory)
    /// Removes the snapshots that no longer belong to a directory; blocks its thread.
    func removeOrphanedSnapshots()
}
