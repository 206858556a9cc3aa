package import Authorization
internal import Cluster
package import ClusterModel
package import ContentStore
package import Files
package import Interfaces
internal import OCI
package import Snapshots
internal import Tasks

/// The disk usage of a node's blobs; an entry's id is the blob's digest.
package struct CachedBlobs: NodeComponent {
    private let blobs: ContentStore

    package init(_ blobs: ContentStore) { self.blobs = blobs }

    package func cacheUsage() async throws -> [CacheUsage] { try await BlockingThread.run { try blobUsage() } }

    package func evict(_ entry: CacheUsage) async throws -> Bool {
        guard let blob = Digest(entry.id) else { return false }
        return try blobs.evict(blob)
    }

    private func blobUsage() throws -> [CacheUsage] {
        try blobs.list().compactMap { blob in
            guard let facts = blobs.facts(of: blob) else { return nil }
            var usage = CacheUsage(
                id: "\(blob)", kind: "regular", size: facts.bytes, created: facts.written)
            usage.lastUsed = facts.read
            usage.text = "blobs of images and downloads"
            usage.owner = PersistentDirectory(path: blobs.path(of: blob)).owner ?? .root
            usage.isInUse = blobs.isInUse(blob)
            return usage
        }
    }
}

/// The disk usage of partially fetched layers.
package struct CachedPulls: NodeComponent {
    private static let idPrefix = "pull:"

    private let snapshots: SnapshotStore

    package init(_ snapshots: SnapshotStore) { self.snapshots = snapshots }

    package func cacheUsage() async throws -> [CacheUsage] { try await BlockingThread.run { try pullUsage() } }

    package func evict(_ entry: CacheUsage) async throws -> Bool {
        guard let layer = Digest(hex: entry.id.dropFirst(Self.idPrefix.count)) else { return false }
        return try await BlockingThread.run { snapshots.partialPulls.remove(layer) }
    }

    private func pullUsage() throws -> [CacheUsage] {
        try snapshots.partialPulls.list().compactMap { layer, path, isInUse in
            let directory = PersistentDirectory(path: path)
            guard let facts = directory.usage else { return nil }
            var usage = CacheUsage(
                id: Self.idPrefix + layer.hex, kind: "regular", size: TreeDiskUsage(of: path).bytes,
                created: facts.created * CacheUsage.second)
            usage.lastUsed = facts.lastUsed * CacheUsage.second
            usage.text = "partially fetched layer"
            usage.isInUse = isInUse
            return usage
        }
    }
}

extension CacheUsage {
    /// One second, in the unit of `created` and `lastUsed`.
    package static let second: Int64 = 1_000_000_000

    /// Measures a directory that builds write to, and blocks its thread; nil if the directory is gone.
    ///
    /// `scope` overrides the one that is recorded in the directory.
    package init?(
        _ directory: PersistentDirectory, id: String, kind: String, isInUse: Bool, scope: CacheScope? = nil,
        _ policies: ScopePolicies
    ) {
        guard let facts = directory.usage else { return nil }
        let usage = directory.diskUsage(isInUse: isInUse)
        self.init(id: id, kind: kind, size: usage.bytes, created: facts.created * Self.second)
        inodes = usage.inodes
        lastUsed = facts.lastUsed * Self.second
        useCount = facts.uses
        text = facts.text
        isMutable = true
        self.isInUse = isInUse
        owner = policies.owner(of: scope ?? CacheScope(directory.scopePath) ?? .root)
    }
}
