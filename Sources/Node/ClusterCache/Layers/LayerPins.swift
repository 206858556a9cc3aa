package import OCI
package import Snapshots
internal import Synchronization

/// The layers on a node: `SnapshotStore`, or a simulated store.
package protocol LayerStore: Sendable {
    func contains(_ layer: Digest) -> Bool
    /// Protects layers from GC; throws if one of them is missing.
    func pin(_ layers: [Digest]) throws
    func unpin(_ layers: [Digest])
}

extension SnapshotStore: LayerStore {}

/// Layers that a piece of work builds on: not collected until it lets go of them.
package final class LayerPins: Sendable {
    private let snapshots: any LayerStore
    private let pinned = Mutex<[Digest]>([])

    package init(_ snapshots: any LayerStore) { self.snapshots = snapshots }

    /// Whether all of them are here; then they stay.
    package func hold(_ layers: [Digest]) -> Bool {
        do { try snapshots.pin(layers) } catch { return false }
        pinned.withLock { $0 += layers }
        return true
    }

    /// Lets all of them be collected again.
    package func release() { snapshots.unpin(pinned.withLock { exchange(&$0, with: []) }) }
}
