package import OCI
package import Snapshots
internal import Synchronization

/// Layers that a piece of work builds on: not collected until it lets go of them.
package final class LayerPins: Sendable {
    private let snapshots: SnapshotStore
    private let pinned = Mutex<[Digest]>([])

    package init(_ snapshots: SnapshotStore) { self.snapshots = snapshots }

    /// Whether all of them are here; then they stay.
    package func hold(_ layers: [Digest]) -> Bool {
        do { try snapshots.pin(layers) } catch { return false }
        pinned.withLock { $0 += layers }
        return true
    }

    /// Lets all of them be collected again.
    package func release() { snapshots.unpin(pinned.withLock { exchange(&$0, with: []) }) }
}
