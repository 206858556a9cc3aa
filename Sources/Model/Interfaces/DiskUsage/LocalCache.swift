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
