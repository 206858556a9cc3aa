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

/// The layers that a piece of work uses, which are protected from garbage collection until `release`.
package final class LayerPins: Sendable {
    private let snapshots: any LayerStore
    private let pinned = Mutex<[Digest]>([])

    package init(_ snapshots: any LayerStore) { self.snapshots = snapshots }

    /// Pins the layers; returns false if one of them is missing.
    package func hold(_ layers: [Digest]) -> Bool {
        do { try snapshots.pin(layers) } catch { return false }
        pinned.withLock { $0 += layers }
        return true
    }

    /// Unpins all layers.
    package func release() { snapshots.unpin(pinned.withLock { exchange(&$0, with: []) }) }
}
