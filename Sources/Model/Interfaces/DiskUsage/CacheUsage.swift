package import ClusterModel

/// One thing that a node keeps between builds, as `du` lists it.
package struct CacheUsage: Sendable, Hashable {
    /// Unique on its node.
    package var id: String
    /// BuildKit's kinds: `regular`, `source.local`, `exec.cachemount`, `internal` or `frontend`.
    package var kind: String
    package var text = ""
    package var parents: [String] = []
    /// Bytes on disk that go when this goes.
    package var size: Int64
    /// Whether a build may still write to it, as to a cache mount.
    package var isMutable = false
    /// Whether something uses it now; it can't be removed then.
    package var isInUse = false
    package var isShared = false
    /// Live nodes that are said to have it too and keep it longer than this one; whoever counts on one has to ask it.
    package var keepers: [PeerID] = []
    package var isElsewhere: Bool { !keepers.isEmpty }
    /// Nanoseconds since 1970.
    package var created: Int64
    package var lastUsed: Int64?
    package var useCount: Int64 = 0

    package init(id: String, kind: String, size: Int64, created: Int64) {
        self.id = id
        self.kind = kind
        self.size = size
        self.created = created
    }
}

/// What a node keeps and how much room is left beside it.
package struct DiskUsageReport: Sendable {
    package var records: [CacheUsage]
    /// Free bytes of the file system that holds the records.
    package var freeBytes: Int64
    /// Bytes of the whole file system; 0 when nobody knows.
    package var diskBytes: Int64

    package init(records: [CacheUsage], freeBytes: Int64, diskBytes: Int64 = 0) {
        self.records = records
        self.freeBytes = freeBytes
        self.diskBytes = diskBytes
    }
}

/// What a node keeps between builds, for `du` and `prune`.
///
/// `BuildKitAPI` calls it; `Node` implements it.
package protocol LocalCache: Sendable {
    /// Everything that the node keeps, and the free bytes of its disk.
    func diskUsage() async throws -> DiskUsageReport
    /// Removes what `diskUsage` told of and tells what is gone, while it goes on; what came into use meanwhile stays.
    func removeUsage(
        _ records: [CacheUsage], removed: @escaping @Sendable (CacheUsage) async throws -> Void
    ) async throws
}

/// What nodes are asked about the things that they keep between builds.
package enum UsageRequest: Sendable, Hashable {
    /// To tell what matches one of the filters, or everything without any.
    case list(filters: [String])
    /// To remove what the policy lets go, and to tell what has gone.
    case prune(GCPolicy)
}

/// What one of the asked nodes says.
package enum UsageEvent: Sendable, Hashable {
    /// A thing that it keeps, or has just removed.
    case record(CacheUsage)
    /// It has told everything.
    case done(DiskBytes)
    /// Why it has not.
    case failed(String)
    /// Why it was not asked.
    case absent(String)
}

/// The file system under a node's root directory; both are 0 when it cannot be measured.
package struct DiskBytes: Sendable, Hashable {
    package var free: Int64
    package var total: Int64

    package init(free: Int64 = 0, total: Int64 = 0) {
        self.free = free
        self.total = total
    }
}
