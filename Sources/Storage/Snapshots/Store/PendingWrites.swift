internal import ContentStore
internal import Files
internal import Glibc
internal import Synchronization

/// The writes that make one layer, from the first until the layer is durable.
///
/// syncfs(2) reports a failed write-back to the descriptors that were open when it happened, and otherwise only to the first
/// caller. Several layers are made at once, so each opens its descriptor before its first byte is written.
package final class PendingWrites: Sendable {
    /// After so many bytes the disk begins to work, and the commit has little left to wait for.
    private static let earlyBytes: Int64 = 64 << 20

    private let witness: FileDescriptor
    private let writeBack: WriteBack
    private let bytes = Atomic<Int64>(0)

    /// `directory` is one of the store's.
    init(in directory: String, _ writeBack: WriteBack) throws(SnapshotError) {
        witness = try FileDescriptor.directory(directory)
        self.writeBack = writeBack
    }

    /// Says that `count` more bytes were written.
    package func add(_ count: Int64) { noteTotal(bytes.add(count, ordering: .relaxed)) }

    /// Says that `total` bytes were written in all.
    package func reach(_ total: Int64) { noteTotal(bytes.max(total, ordering: .relaxed)) }

    private func noteTotal(_ total: (oldValue: Int64, newValue: Int64)) {
        if total.oldValue / Self.earlyBytes != total.newValue / Self.earlyBytes { writeBack.startEarly() }
    }

    /// Writes the file system back; fails if any write to it has failed since these writes began.
    func sync(_ shown: String, _ disk: DiskCalls) throws(SnapshotError) {
        guard disk.syncFileSystem(witness.number) == 0 else { throw .last("syncfs", shown) }
    }
}

extension SnapshotStore {
    /// Call it before files are written that `importDirectory` will make a layer of.
    ///
    /// - Throws: `SnapshotError` when no descriptor is left.
    package func beginWrites() throws -> PendingWrites { try PendingWrites(in: root, writeBack) }
}
