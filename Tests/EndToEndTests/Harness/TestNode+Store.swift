internal import OCI
internal import Snapshots
internal import Transfer

extension TestNode {
    private var store: SnapshotStore { get throws { try SnapshotStore(reading: root + "/snapshots") } }

    /// Returns the node's layers that have an entry at this relative path.
    func layers(with path: String) throws -> [Digest] {
        let store = try store
        return try store.list().filter { (try? store.manifest(of: $0))?.entry(at: Array(path.utf8)) != nil }
    }

    /// Returns where the node stores the contents that its layers have at this relative path.
    func storedFiles(_ path: String) throws -> [String] {
        Set(try layers(with: path).compactMap { try store.storedPath(of: path, in: $0) }).sorted()
    }
}
