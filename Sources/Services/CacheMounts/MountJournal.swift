internal import ClusterModel
internal import OCI
internal import Snapshots
internal import Worker

/// The writes of finished steps that a cache mount's snapshot does not contain yet.
///
/// A snapshot links every file of the mount, whereas a journal entry copies only what one step changed. Each entry gets
/// its own stamp, so the next snapshot is the same as if one had been taken after every step. The directory has all
/// these writes too, so a journal may be dropped at any time: the next scan of the whole directory finds them.
struct MountJournal: Sendable {
    /// The limits of a journal, which bound its memory and disk space, and the data that is copied twice.
    static let entriesMax = 64
    static let pathsMax = 4_096
    static let bytesMax: Int64 = 64 << 20

    /// A scan of the directory, with what its stamp needs.
    struct Entry: Sendable {
        let scan: DirectoryScan
        /// The time of the writes in Unix milliseconds; nil for the initial content.
        let time: UInt64?
        let mark: AccessMark
        /// The paths that a running step may have been writing when they were first recorded.
        let unfinished: Set<[UInt8]>
        /// Whether steps were writing during the scan.
        let hasWriters: Bool
        /// The directory with copies of the scanned files, if steps can change the originals before they are stored.
        let spool: ScratchDirectory?
    }

    /// The layer of the snapshot that the entries follow.
    let base: Digest
    /// The directory when it was equal to that snapshot with all entries applied.
    private(set) var status: TreeStatus
    /// The number of commits by then.
    private(set) var ended: Int
    private(set) var entries: [Entry] = []
    private var paths = 0
    private var bytes: Int64 = 0

    /// Creates an empty journal for a directory that is equal to its snapshot.
    init(base: Digest, status: TreeStatus, ended: Int) {
        (self.base, self.status, self.ended) = (base, status, ended)
    }

    /// Returns the journal after a commit of the changes of a directory without writers, or nil if they do not fit.
    ///
    /// `current` is the directory's status now. Blocks the calling thread.
    func appending(
        _ current: TreeStatus, of mount: TrackedMount, in snapshots: SnapshotStore,
        isStopped: @escaping @Sendable () -> Bool
    ) throws -> MountJournal? {
        guard entries.count < Self.entriesMax,
            let changes = current.changes(since: status, pathsMax: Self.pathsMax - paths),
            changes.bytes <= Self.bytesMax - bytes
        else { return nil }
        let spool = try ScratchDirectory(in: snapshots)
        let scan = try DirectoryScan(
            of: mount.directory.path, only: changes.paths, known: FileDigests(), spool: spool.path, isStopped: isStopped
        )
        let state = mount.state
        var next = self
        next.entries.append(
            Entry(
                scan: scan, time: state.written, mark: state.mark, unfinished: state.unfinished,
                hasWriters: false, spool: spool))
        (next.status, next.ended) = (current, state.ended + 1)
        (next.paths, next.bytes) = (paths + changes.paths.count, bytes + changes.bytes)
        return next
    }
}
