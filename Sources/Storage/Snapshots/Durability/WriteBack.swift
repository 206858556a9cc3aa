internal import ContentStore
internal import Dispatch
internal import Files
internal import Glibc
internal import Synchronization
internal import Tasks

/// Syncs the store's file system for `Durability`, at once or in the background, and counts the failures.
final class WriteBack: Sendable {
    typealias Item = @Sendable () -> Void

    private struct State {
        var due: [Item] = []
        var isRunning = false
        var isRunningEarly = false
        var failures = 0
    }

    /// A directory on the file system to sync.
    let root: String
    private let disk: DiskCalls
    private let state = Mutex(State())

    init(root: String, disk: DiskCalls) {
        self.root = root
        self.disk = disk
    }

    /// How often a sync of the file system has failed; Linux reports a lost write to only one later caller.
    var failures: Int { state.withLock(\.failures) }

    /// Syncs the file system through a descriptor, by default a new one.
    func sync(_ descriptor: FileDescriptor? = nil) throws(SnapshotError) {
        let directory = if let descriptor { descriptor } else { try FileDescriptor.directory(root) }
        defer { withExtendedLifetime(directory) {} }
        guard disk.syncFileSystem(directory.number) != 0 else { return }
        defer { state.withLock { $0.failures += 1 } }
        throw .last("syncfs", root)
    }

    /// Syncs the file system on another thread, and then calls `written`.
    ///
    /// One job runs at a time, and covers all items queued meanwhile. If it fails, `written` is not called: the markers
    /// stay, and the layers are checked at the next start.
    func start(written: @escaping Item) {
        let isFirst = state.withLock { state in
            state.due.append(written)
            defer { state.isRunning = true }
            return !state.isRunning
        }
        guard isFirst else { return }
        DispatchQueue.global(qos: .utility).async { [self] in
            while let items = next() {
                guard (try? sync()) != nil else { continue }
                for written in items { written() }
            }
        }
    }

    /// Starts syncing the file system ahead of a commit, unless such a job is running.
    ///
    /// The result is ignored, because the descriptor of `PendingWrites` reports the same failures.
    func startEarly() {
        guard !state.withLock({ exchange(&$0.isRunningEarly, with: true) }) else { return }
        BlockingThread.detach { [self] in
            try? sync()
            state.withLock { $0.isRunningEarly = false }
        }
    }

    private func next() -> [Item]? {
        state.withLock { state in
            defer { state.due = [] }
            guard state.due.isEmpty else { return state.due }
            state.isRunning = false
            return nil
        }
    }
}

/// Tracks the writes of one layer until it is durable.
///
/// syncfs(2) reports a failed write-back to the descriptors that were open at the time, and otherwise only to the first
/// caller. Layers are written concurrently, so each opens its descriptor before its first write.
package final class PendingWrites: Sendable {
    /// Write-back starts after this many bytes, so that the commit has little left to wait for.
    private static let earlyBytes: Int64 = 64 << 20

    private let descriptor: FileDescriptor
    private let writeBack: WriteBack
    private let bytes = Atomic<Int64>(0)

    init(_ writeBack: WriteBack) throws(SnapshotError) {
        descriptor = try FileDescriptor.directory(writeBack.root)
        self.writeBack = writeBack
    }

    /// Reports that `count` more bytes were written.
    package func add(_ count: Int64) { startWriteBackIfDue(bytes.add(count, ordering: .relaxed)) }

    /// Reports that `total` bytes were written so far.
    package func reach(_ total: Int64) { startWriteBackIfDue(bytes.max(total, ordering: .relaxed)) }

    private func startWriteBackIfDue(_ total: (oldValue: Int64, newValue: Int64)) {
        if total.oldValue / Self.earlyBytes != total.newValue / Self.earlyBytes { writeBack.startEarly() }
    }

    /// Syncs the file system; throws if any write to it has failed since this object was created.
    func sync() throws(SnapshotError) { try writeBack.sync(descriptor) }
}
