internal import OCI
internal import Testing
internal import Transfer

@testable internal import Snapshots

@Suite struct ManifestCacheTests {
    private func manifest(_ prefix: String, time: Int64) throws -> LayerManifest {
        try LayerManifest(
            entries: (0..<1_000).map {
                LayerEntry(path: Array("\(prefix)\($0)".utf8), mode: 0, modified: FileTime(seconds: time), kind: .fifo)
            })
    }

    @Test func `the commits of a repository displace each other, but neither their base image nor one in use`() throws {
        var cache = ManifestCache(entriesMax: 10_000)
        let (base, commits) = (try manifest("base", time: 0), try (0..<20).map { try manifest("source", time: $0) })
        let evicted = ([base] + commits).flatMap { cache.insert($0) { $0 == commits[0].id } }
        #expect(cache[base.id] != nil)
        #expect(commits.indices.filter { cache[commits[$0].id] != nil } == [0, 15, 16, 17, 18, 19])
        #expect(evicted == commits[1..<15].map(\.id))
    }
}
