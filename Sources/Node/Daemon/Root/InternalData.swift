internal import Cluster
internal import ClusterCache
internal import Files
internal import Interfaces
internal import Tasks

/// The disk usage of the node's internal data, which has its own limits.
struct InternalData: NodeComponent {
    /// Internal data is reported from this size.
    ///
    /// SQLite's journal alone takes some mebibytes.
    private static let internalBytesMin: Int64 = 16 << 20

    let root: String

    func cacheUsage() async throws -> [CacheUsage] { try await BlockingThread.run { internalUsage() } }

    private func internalUsage() -> [CacheUsage] {
        let names = [
            "records.sqlite", "records.sqlite-wal", "records.sqlite.corrupt", "layer-blobs", "downloads", "history",
            "maps",
        ]
        let bytes = names.reduce(0) { $0 + TreeDiskUsage(of: "\(root)/\($1)").bytes }
        guard bytes >= Self.internalBytesMin else { return [] }
        let created = PersistentDirectory(path: root + "/history").usage?.created ?? 0
        var usage = CacheUsage(id: "node", kind: "internal", size: bytes, created: created * CacheUsage.second)
        usage.text = "build history and cache records"
        usage.isInUse = true
        return [usage]
    }
}
