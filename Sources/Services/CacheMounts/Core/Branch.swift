internal import ClusterModel
package import OCI

/// A cache mount in one scope.
struct MountName: Hashable, Sendable {
    /// The maximum stored length of an id; truncation affects only messages and settings.
    static let idBytesMax = 1_024

    /// Derived from the ID, the initial content, the scope and the newest revocation.
    var key: Digest
    /// The id by which steps refer to the mount.
    var id: String
    var scope: CacheScope
}

extension MountName {
    /// A revocation changes the key, so that no branch on any node brings the earlier files back.
    init(id: String, rootKey: Digest, scope: CacheScope, revocation: Int64) {
        let key = scope.storageKey(rootKey)
        self.init(
            key: revocation > 0 ? Digest.of(Array("revocation \(revocation) ".utf8) + key.bytes) : key, id: id,
            scope: scope)
    }
}

/// Identifies a branch on its node; its description is the name of the branch's directory.
package struct BranchID: Hashable, Sendable, CustomStringConvertible {
    let key: Digest
    let number: UInt32

    package var description: String { "\(key.hex)-\(number)" }
}

extension BranchID {
    /// Parses a `description`.
    init?(_ name: String) {
        let parts = name.split(separator: "-")
        guard parts.count == 2, let key = Digest(hex: String(parts[0])), let number = UInt32(parts[1]) else {
            return nil
        }
        self.init(key: key, number: number)
    }
}

/// An exact copy of a directory that no step was writing to, stored as a layer.
struct MountSnapshot: Hashable, Sendable {
    var history: MountHistory
    var layer: LayerDescriptor
}

/// The part of a branch that survives a restart.
package struct BranchRecord: Hashable, Sendable {
    var mount: MountName
    /// The history of the directory, including the steps that are running; nil if there is none, or it is being changed.
    var directory: MountHistory?
    /// The directory's history continues that of the snapshot.
    var snapshot: MountSnapshot?
    /// Whether the directory has been synced since it last changed, and so is intact after a power loss.
    var isSynced = false

    /// The layer of the snapshot, which must stay pinned.
    package var layer: Digest? { snapshot?.layer.id }
    package var hasDirectory: Bool { directory != nil }
}

/// One line of history of a cache mount on this node: a directory for steps, its last snapshot, or both.
struct Branch: Sendable {
    enum Phase: Hashable, Sendable {
        case ready
        /// The directory is being created, or made equal to the snapshot.
        case restoring
        /// A snapshot is being taken; a step may interrupt it unless somebody waits for it.
        case saving(isRequired: Bool)
    }

    /// A step that has the directory.
    struct User: Hashable, Sendable {
        let step: Int
        let build: UInt64
        /// `MountUser.step`.
        let command: UInt64
        let writes: Bool
        let isExclusive: Bool
        /// Nil until it has all its mounts.
        var began: Duration?
    }

    /// The reason why no snapshot could be taken.
    struct Failure: Hashable, Sendable {
        let reason: String
        /// Whether it lies in the directory, such as its size.
        let isPermanent: Bool
        let retry: Duration
    }

    let id: BranchID
    var record: BranchRecord
    /// The directory's `MountWrite.writer` and its last number.
    ///
    /// A new process takes a new ID, because a root directory may be restored from a backup twice.
    var writer: UInt64
    var writeCount: UInt64 = 0
    var phase = Phase.ready
    var holders: [User] = []
    /// The time at which it was last created, restored or released.
    var lastUsed: Duration
    /// The end of the first step whose writes the snapshot lacks.
    var unsavedSince: Duration?
    var failure: Failure?
    /// Whether builds have waited for each other here, so that even a single node takes snapshots.
    var isContended = false
    /// Whether the directory is dropped when its last step ends.
    var isDiscarded = false
    /// Whether the snapshot needs no replica from this node, because it was offered already or came from elsewhere.
    var isOffered = true

    var mount: MountName { record.mount }
    /// The newest history that it has or is getting.
    var history: MountHistory { record.directory ?? record.snapshot?.history ?? MountHistory() }
    var hasWriters: Bool { holders.contains(where: \.writes) }
    /// Whether a crash would leave the directory in a state that no step may get.
    var isChanging: Bool { phase == .restoring || isDiscarded || holders.contains { $0.writes && $0.began != nil } }
    var hasUnsavedWrites: Bool { record.directory.map { $0.head != record.snapshot?.history.head } ?? false }
    var isUnused: Bool { holders.isEmpty && phase == .ready }
}

/// A state of a cache mount that a node or the bucket has.
package struct BranchOffer: Hashable, Sendable {
    enum State: Hashable, Sendable {
        case snapshot(LayerDescriptor)
        /// A directory without writers, of which its node takes a snapshot on request.
        case idle
        /// A directory that steps are writing to.
        case busy
        /// A directory that cannot be copied, with the reason.
        case uncopyable(String)
    }

    var holder: Holder
    var branch: BranchID
    var history: MountHistory
    var state: State

    var snapshot: MountSnapshot? {
        if case .snapshot(let layer) = state { MountSnapshot(history: history, layer: layer) } else { nil }
    }
}
