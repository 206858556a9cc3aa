internal import CacheMap
package import CacheRecords
package import ContentStore
package import Snapshots

/// What a node keeps on its disk between runs.
package struct NodeStores: Sendable {
    /// The node's root directory, which all stores are in.
    package let root: String
    package let snapshots: SnapshotStore
    package let blobs: ContentStore
    package let records: RecordStore

    package init(root: String, snapshots: SnapshotStore, blobs: ContentStore, records: RecordStore) {
        self.root = root
        self.snapshots = snapshots
        self.blobs = blobs
        self.records = records
    }
}
