internal import CacheMap
internal import CacheRecords
internal import ClusterModel
internal import OCI
internal import Testing

@testable internal import ClusterCache

@Suite struct BucketRecordsTests {
    private func record(_ name: String, seconds: Double, megabytes: Int64, on parent: CacheRecord? = nil) -> CacheRecord
    {
        let id = Digest.of(name.utf8)
        let chain = LayerChain((parent?.outputs.layers ?? []) + [LayerDescriptor(id: id, bytes: megabytes << 20)])
        return CacheRecord(
            key: CacheKey(id), canonicalKey: CacheKey(id), outputs: [chain], created: 0, lastUsed: 0, cost: seconds,
            description: name)
    }

    @Test func `a large and cheap result stays out unless an expensive one is built on it`() {
        let copy = record("copy", seconds: 0.2, megabytes: 1_000)
        let cheap = [
            copy, record("chmod", seconds: 0.1, megabytes: 0, on: copy), record("small", seconds: 0, megabytes: 1),
        ]
        #expect(BucketRecords.worthStoring(cheap) { _ in false }.map(\.description) == ["small"])
        let all = cheap + [record("compile", seconds: 60, megabytes: 10, on: copy)]
        #expect(
            BucketRecords.worthStoring(all) { _ in false }.map(\.description) == ["compile", "copy", "chmod", "small"])
    }
}
