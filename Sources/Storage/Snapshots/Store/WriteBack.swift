internal import ContentStore
internal import Dispatch
internal import Files
internal import Glibc
internal import OCI
internal import Synchronization
internal import Tasks

/// Writes large layers from peers back to the disk while they are used: their bytes can be had again, and the disk is
/// slower than the network.
///
/// Until then a layer has a mark (`LayerDirectory`). A process that is killed loses nothing; after a power cut every marked
/// layer is read again when the store is opened, and one that is damaged goes back to `pulls`, where a pull goes on with it.
final class WriteBack: Sendable {
    /// A layer that is not on the disk, and the inode of the mark that says so.
    struct Item: Sendable {
        let layer: Digest
        let mark: UInt64
    }

    private struct State {
        var due: [Item] = []
        var isRunning = false
        var isRunningEarly = false
    }

    /// A directory of the file system that is written back.
    private let root: String
    private let disk: DiskCalls
    private let state = Mutex(State())

    init(root: String, disk: DiskCalls) {
        self.root = root
        self.disk = disk
    }

    /// Writes the file system back on another thread and then calls `written` for each item; one such job at a time does it
    /// for all items that have come meanwhile.
    ///
    /// When it fails `written` is not called: the marks stay, and the layers are read again at the next start.
    func start(_ items: [Item], written: @escaping @Sendable (Item) -> Void) {
        let isFirst = state.withLock { state in
            state.due += items
            defer { state.isRunning = true }
            return !state.isRunning
        }
        guard isFirst else { return }
        DispatchQueue.global(qos: .utility).async { [self] in
            while let items = next() {
                guard let directory = try? FileDescriptor.directory(root), disk.syncFileSystem(directory.number) == 0
                else { continue }
                for item in items { written(item) }
            }
        }
    }

    /// Begins to write the file system back for somebody who will wait for that later, unless such a job is running.
    ///
    /// Its result counts for nothing: `PendingWrites` has a descriptor that reports the same failures.
    func startEarly() {
        guard !state.withLock({ exchange(&$0.isRunningEarly, with: true) }) else { return }
        BlockingThread.detach { [self] in
            if let directory = try? FileDescriptor.directory(root) { _ = disk.syncFileSystem(directory.number) }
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

/// The writes that make one layer, from the first until the layer is durable.
///
/// syncfs(2) reports a failed write-back to the descriptors that were open when it happened, and otherwise only to the first
/// caller. Several layers are made at once, so each opens its descriptor before its first byte is written.
package final class PendingWrites: Sendable {
    /// After so many bytes the disk begins to work, and the commit has little left to wait for.
    private static let earlyBytes: Int64 = 64 << 20

    private let descriptor: FileDescriptor
    private let writeBack: WriteBack
    private let bytes = Atomic<Int64>(0)

    /// `directory` is one of the store's.
    init(in directory: String, _ writeBack: WriteBack) throws(SnapshotError) {
        descriptor = try FileDescriptor.directory(directory)
        self.writeBack = writeBack
    }

    /// Says that `count` more bytes were written.
    package func add(_ count: Int64) { startWriteBackIfDue(bytes.add(count, ordering: .relaxed)) }

    /// Says that `total` bytes were written in all.
    package func reach(_ total: Int64) { startWriteBackIfDue(bytes.max(total, ordering: .relaxed)) }

    private func startWriteBackIfDue(_ total: (oldValue: Int64, newValue: Int64)) {
        if total.oldValue / Self.earlyBytes != total.newValue / Self.earlyBytes { writeBack.startEarly() }
    }

    /// Writes the file system back; fails if any write to it has failed since these writes began.
    func sync(_ shown: String, _ disk: DiskCalls) throws(SnapshotError) {
        guard disk.syncFileSystem(descriptor.number) == 0 else { throw .last("syncfs", shown) }
    }
}

extension SnapshotStore {
    /// Call it before files are written that `importDirectory` will make a layer of.
    ///
    /// - Throws: `SnapshotError` when no descriptor is left.
    package func beginWrites() throws -> PendingWrites { try PendingWrites(in: root, writeBack) }
}
