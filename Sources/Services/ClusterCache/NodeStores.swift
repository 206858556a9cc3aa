package import CacheRecords
package import ContentStore
package import Snapshots

/// The persistent stores of a node.
package struct NodeStores: Sendable {
    /// The node's root directory, which contains all stores.
    package let root: String
    package let snapshots: SnapshotStore
    package let blobs: ContentStore
    package let records: RecordStore
    package let corruption: CorruptionLog

    package init(
        root: String, snapshots: SnapshotStore, blobs: ContentStore, records: RecordStore, corruption: CorruptionLog
    ) {
        self.root = root
        self.snapshots = snapshots
        self.blobs = blobs
        self.records = records
        self.corruption = corruption
    }
}
