/// A temporary directory on a store's file system, which is removed after its last reference is released.
package final class ScratchDirectory: Sendable {
    package let path: String
    private let remover: BackgroundRemover

    /// Creates an empty directory.
    package init(in store: SnapshotStore) throws {
        path = store.stagingPath()
        remover = store.backgroundRemover
        try makeDirectory(path)
    }

    deinit { remover.remove(path) }
}
