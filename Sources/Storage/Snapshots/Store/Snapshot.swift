package import ClusterModel
internal import OCI
internal import Synchronization
internal import Tasks
internal import Transfer

/// A writable overlay mount on top of a chain, which `SnapshotStore.commit` turns into a layer.
package final class ActiveSnapshot: Sendable {
    package let chain: LayerChain
    /// The directory `work/<n>`, with `upper`, `work` and `merged`; before Linux 6.5 also `links`.
    let directory: String
    /// The root directory's metadata when the snapshot was prepared.
    let rootEntry: LayerEntry
    let pinned: [Digest]
    let lowers: [UnpackedLayer]
    /// Writers may report their byte counts here, which starts write-back early and shortens the commit.
    package let writes: PendingWrites
    /// The account of the layer that it becomes.
    let account: (any DiskAccount)?
    private let isOpen = Mutex(true)

    /// The mounted root directory.
    package var path: String { directory + "/merged" }

    /// The upper directory, in overlayfs format.
    ///
    /// It may only be read, and only while no process uses the snapshot.
    package var upperPath: String { directory + "/upper" }
    var layer: LayerDirectory { LayerDirectory(path: directory + "/layer") }

    init(
        chain: LayerChain, directory: String, rootEntry: LayerEntry, pinned: [Digest], writes: PendingWrites,
        lowers: [UnpackedLayer], account: (any DiskAccount)?
    ) {
        self.account = account
        self.lowers = lowers
        self.writes = writes
        self.chain = chain
        self.directory = directory
        self.rootEntry = rootEntry
        self.pinned = pinned
    }

    /// Marks the snapshot as ended; returns false if it already was.
    func close() -> Bool { isOpen.withLock { exchange(&$0, with: false) } }
}

/// A read-only snapshot.
///
/// It is released by `release` or when it is deallocated.
package final class ViewSnapshot: Sendable {
    /// The root directory.
    package let path: String
    private let end: Mutex<(@Sendable () -> Void)?>

    init(path: String, end: @escaping @Sendable () -> Void) {
        self.path = path
        self.end = Mutex(end)
    }

    deinit { release() }

    /// Unmounts the snapshot and unpins its layers; further calls have no effect.
    package func release() { end.withLock { $0.take() }?() }
}
