internal import CacheMap
internal import ClusterModel
internal import Testing

@Suite struct MountWriteTests {
    /// `COPY --from` inherits the markers of a stage without its runs.
    @Test func `the markers alone tell which node wrote to which mount, and no earlier than when`() {
        var lineage = Lineage()
        let mounts = ["a", "b"].map { Lineage.marker(ofCacheMount: $0, in: .root) }
        for (node, mount) in zip(1..., mounts + [mounts[0]]) {
            lineage.mark(mount)
            lineage.mark(
                Lineage.marker(ofWriteTo: mount, on: PeerID(rawValue: UInt64(node)), endedAt: Int64(node) * 1_500_000))
        }
        let writes = lineage.cacheMountWrites.sorted { $0.node < $1.node }
        #expect(writes.map(\.mount) == mounts + [mounts[0]])
        #expect(writes.map(\.time) == [2_000_000, 4_000_000, 5_000_000])
    }
}
