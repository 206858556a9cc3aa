package import ClusterModel
internal import OCI
internal import Synchronization
internal import Transfer

/// A writable tree over a chain: an overlay mount that `SnapshotStore.commit` turns into a layer.
package final class ActiveSnapshot: Sendable {
    /// The mounted root directory.
    package let path: String
    package let chain: LayerChain
    /// `work/<n>` with `layer/fs` (upper), `work` and `merged`; before Linux 6.5 also `links`.
    let directory: String
    /// The root directory's metadata as it was prepared.
    let rootEntry: LayerEntry
    let pinned: [Digest]
    /// A writer that knows how much it has written says so here, and the commit is shorter.
    package let writes: PendingWrites
    private let isOpen = Mutex(true)

    /// Where the changes are collected, in overlayfs' form.
    ///
    /// Only to be looked at, and only when nothing runs.
    package var upperPath: String { layer.contentPath }
    var layer: LayerDirectory { LayerDirectory(path: directory + "/layer") }

    init(
        path: String, chain: LayerChain, directory: String, rootEntry: LayerEntry, pinned: [Digest],
        writes: PendingWrites
    ) {
        self.writes = writes
        self.path = path
        self.chain = chain
        self.directory = directory
        self.rootEntry = rootEntry
        self.pinned = pinned
    }

    /// Whether this call is the one that ends the snapshot.
    func close() -> Bool {
        isOpen.withLock { isOpen in
            defer { isOpen = false }
            return isOpen
        }
    }
}

/// A tree to read from.
///
/// It ends with `release` or when nobody holds it any more.
package final class ViewSnapshot: Sendable {
    /// The tree's root directory.
    ///
    /// Must not be written to: it may be the layer itself.
    package let path: String
    package let chain: LayerChain
    private let end: Mutex<(@Sendable () -> Void)?>

    init(path: String, chain: LayerChain, end: @escaping @Sendable () -> Void) {
        self.path = path
        self.chain = chain
        self.end = Mutex(end)
    }

    deinit { release() }

    /// Unmounts the tree and lets its layers be removed.
    ///
    /// Harmless when done before.
    package func release() {
        let end = end.withLock { end in
            defer { end = nil }
            return end
        }
        end?()
    }
}
