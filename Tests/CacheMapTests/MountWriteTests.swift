internal import CacheMap
internal import ClusterModel
internal import Testing

@Suite struct MountWriteTests {
    private static func lineage(_ step: String, writes: [MountWrite]) -> Lineage {
        var run = Lineage.Run(key: Lineage.marker("step", step), id: 7)
        run.mountWrites = writes
        return Lineage([run])
    }

    @Test(arguments: [0, 1, 1 << 40, UInt64.max])
    func `each run keeps its writes through a merge and the encoding, whatever the size of their words`(
        word: UInt64
    ) throws {
        let writes = [MountWrite(mount: word, writer: word, number: 1), MountWrite(mount: 5, writer: word, number: 9)]
        var merged = Lineage(merging: [Self.lineage("a", writes: [writes[0]]), Self.lineage("b", writes: [writes[1]])])
        merged.markSecret()
        let decoded = try Lineage(decoding: merged.encoded)
        #expect(decoded == merged && decoded.runs.count == 2 && !decoded.hasUnnamedMountWrites)
        #expect(decoded[Lineage.marker("step", "b")]?.mountWrites == [writes[1]])
    }

    @Test func `a write takes one entry`() {
        let written: Lineage = Self.lineage("a", writes: [MountWrite(mount: 1, writer: 2, number: 3)])
        #expect(written.encoded.count == 2 * Lineage.entryBytes)
    }

    @Test func `a run that a remote cache mentions does not displace the one with writes`() {
        let written = Self.lineage("a", writes: [MountWrite(mount: 1, writer: 2, number: 3)])
        let mentioned = Self.lineage("a", writes: [])
        #expect(
            Lineage(merging: [mentioned, written]) == written && Lineage(merging: [written, mentioned]) == written)
    }

    @Test
    func `a result of version 0.2.0 with a cache mount has unnamed writes, and keeps them when it is stored again`()
        throws
    {
        let entry = Lineage([
            .init(key: Lineage.formerName(ofCacheMount: "/c", in: .root), id: Lineage.Run.deterministic)
        ])
        let decoded = try Lineage(decoding: entry.encoded)
        #expect(decoded.hasUnnamedMountWrites && decoded.runs.isEmpty && decoded.accessMark == AccessMark())
        #expect(decoded.encoded == entry.encoded)
    }
}
