internal import CacheRecords
package import OCI
package import Snapshots
internal import Tasks

/// What the `GarbageCollector` asks of a node's layers outside its runs.
package protocol LayerSpace: Sendable {
    /// The size of the layers, without reading the disk.
    var bytes: Int64 { get }
    /// Evicts a layer that no cache record, build or peer needs, and returns its files; nil if it must stay.
    func recycle(_ layer: Digest) async -> RecycledLayer?
}

/// The `LayerSpace` of a node's stores.
package struct StoredLayerSpace: LayerSpace {
    private let stores: NodeStores
    private let records: RecordIndex
    private let users: ResultUsers

    package init(stores: NodeStores, records: RecordIndex, users: ResultUsers) {
        (self.stores, self.records, self.users) = (stores, records, users)
    }

    package var bytes: Int64 { stores.snapshots.totals.bytes }

    package func recycle(_ layer: Digest) async -> RecycledLayer? {
        // A running build reads its context again to export its cache, or to repeat a step.
        for user in users.all where await user.hasResult(with: layer) { return nil }
        guard !records.beginEviction([layer]).isEmpty else { return nil }
        defer { records.finishEviction(of: [layer]) }
        return try? await BlockingThread.run { [stores] in
            guard try stores.records.keys(using: layer).isEmpty else { return nil }
            let recycled = try RecycledLayer(layer, from: stores.snapshots)
            try stores.records.delete([], layers: [layer])
            return recycled
        }
    }
}
