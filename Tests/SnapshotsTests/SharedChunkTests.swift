internal import ClusterModel
internal import Files
internal import Glibc
internal import LayerTransfer
internal import OCI
internal import Synchronization
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// Chunks that a pull copies from local layers.
@Suite struct SharedChunkTests {
    private static let content = "mkdir d; head -c 3000000 /dev/urandom > d/big; head -c 40000 /dev/urandom > d/small"
    private static let contentBytes: Int64 = 3_040_000

    /// Creates a layer with the content of `chain` at another path.
    private func moved(
        _ chain: LayerChain, to name: String, in store: TestStore, then script: String = ""
    ) throws -> Digest {
        let view = try store.snapshots.view(of: chain, chargedTo: nil)
        defer { view.release() }
        return try store.layer("cp -a \(view.path)/d \(name); \(script)").layers[0].id
    }

    @Test func `garbage collection cannot delete the stored files that a pull relies on`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let chain = try holder.layer(Self.content)
        let old = chain.layers[0].id
        let new = try moved(chain, to: "e", in: holder)
        _ = try await transfer(old, from: holder.snapshots, to: puller.puller)
        let tally = PullTally()
        var observer = tally.observer
        observer.deduplicated = { bytes in
            tally.observer.deduplicated(bytes)
            do {
                try puller.snapshots.remove(old)
                try puller.snapshots.collectFiles()
            } catch { Issue.record(error) }
        }
        try await puller.puller.pull(
            new, from: [memoryHolder(1, new, holder.snapshots)], observer: observer, chargedTo: nil)
        #expect(tally.values.deduplicated == Self.contentBytes && tally.values.content == 0, "\(tally.values)")
        #expect(!puller.snapshots.contains(old))
        try puller.snapshots.collectFiles()
        #expect(try puller.inspector.verify(new).isEmpty)
    }

    @Test func `garbage collection cannot evict the base of a delta transfer`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let chain = try holder.layer(Self.content)
        let old = chain.layers[0].id
        let view = try holder.snapshots.view(of: chain, chargedTo: nil)
        let new = try holder.layer(
            """
            cp -a \(view.path)/d .; for i in $(seq 0 9); do
            printf CHANGED | dd of=d/big bs=1 seek=$((i * 290000)) conv=notrunc status=none; done
            """
        ).layers[0].id
        view.release()
        _ = try await transfer(old, from: holder.snapshots, to: puller.puller)
        let (tries, refused) = (Counter(), Counter())
        let tally = PullTally()
        var observer = tally.observer
        observer.deduplicated = { bytes in
            tally.observer.deduplicated(bytes)
            tries.value.add(1, ordering: .relaxed)
            do { try puller.snapshots.remove(old) } catch { refused.value.add(1, ordering: .relaxed) }
        }
        try await puller.puller.pull(
            new, from: [memoryHolder(1, new, holder.snapshots)], observer: observer, chargedTo: nil)
        // First the unchanged chunks are reused, then pieces of the changed ones.
        #expect(tries.value.load(ordering: .relaxed) >= 2)
        #expect(tries.value.load(ordering: .relaxed) == refused.value.load(ordering: .relaxed))
        #expect(try puller.inspector.verify(new).isEmpty && tally.values.content < 200_000, "\(tally.values)")
    }

    // MARK: Corrupt indexes

    /// Creates a store with the content in two layers: the one that is searched first, and another.
    private func twice(_ holder: TestStore) async throws -> (puller: TestStore, first: Digest, wanted: Digest) {
        let puller = try TestStore()
        let chain = try holder.layer(Self.content)
        let other = try moved(chain, to: "e", in: holder)
        // Only a changed file needs the index.
        let wanted = try moved(chain, to: "f", in: holder, then: "echo >> f/big")
        for layer in [chain.layers[0].id, other] {
            _ = try await transfer(layer, from: holder.snapshots, to: puller.puller)
        }
        let first = try #require(puller.snapshots.withInventory { $0.recent().first })
        return (puller, first, wanted)
    }

    private func pull(_ wanted: Digest, to puller: TestStore, from holder: TestStore) async throws -> PullTally.Values {
        let tally = PullTally()
        try await puller.puller.pull(
            wanted, from: [memoryHolder(1, wanted, holder.snapshots)], observer: tally.observer, chargedTo: nil)
        #expect(try puller.inspector.verify(wanted).isEmpty)
        return tally.values
    }

    /// The size of an index record, and the offsets of its fields.
    private static let (headBytes, recordBytes, entryOffset, lengthOffset) = (8, 24, 8, 12)

    /// Overwrites a 4-byte field in each record.
    private func spoil(_ layer: Digest, at field: Int, _ bytes: [UInt8], in store: TestStore) throws {
        let path = store.snapshots.directory(of: layer).chunksPath
        var index = try #require(try readFile(path))
        for start in stride(from: Self.headBytes, to: index.count, by: Self.recordBytes) {
            index.replaceSubrange(start + field..<start + field + 4, with: bytes)
        }
        try write(index, to: path)
    }

    private func write(_ bytes: [UInt8], to path: String) throws {
        try FileDescriptor.create(path, content: bytes)
    }

    @Test func `an index record with the wrong length is skipped in favour of the next layer`() async throws {
        let holder = try TestStore()
        let (puller, first, wanted) = try await twice(holder)
        try spoil(first, at: Self.lengthOffset, [1, 2, 0, 0], in: puller)
        let values = try await pull(wanted, to: puller, from: holder)
        #expect((1...Int64(FastCDC.chunkBytesMax)).contains(values.content), "\(values)")
    }

    @Test func `an index record for a missing entry only causes its chunk to be transferred`() async throws {
        let holder = try TestStore()
        let (puller, first, wanted) = try await twice(holder)
        try spoil(first, at: Self.entryOffset, [0, 0, 0, 0x7F], in: puller)
        let values = try await pull(wanted, to: puller, from: holder)
        #expect(values.content == 3_000_001 && values.deduplicated == 40_000, "\(values)")
    }

    @Test(arguments: [1, 23, 8 + 24 + 1, 8 + 24 * 2 - 1])
    func `a truncated or foreign index file counts as empty`(bytes: Int) async throws {
        let holder = try TestStore()
        let (puller, first, wanted) = try await twice(holder)
        let path = puller.snapshots.directory(of: first).chunksPath
        let index = try #require(try readFile(path))
        try write(Array(index.prefix(bytes)), to: path)
        var found = 0
        let keys = stride(from: Self.headBytes, to: index.count, by: Self.recordBytes).map { start in
            index[start..<start + 8].reversed().reduce(UInt64(0)) { $0 << 8 | UInt64($1) }
        }
        ChunkIndexFile.search(path, keys: keys) { _, _ in found += 1 }
        #expect(found == 0)
        let values = try await pull(wanted, to: puller, from: holder)
        #expect((1...Int64(FastCDC.chunkBytesMax)).contains(values.content), "\(values)")
        try write(Array("OTHER...".utf8) + index.dropFirst(Self.headBytes), to: path)
        ChunkIndexFile.search(path, keys: keys) { _, _ in found += 1 }
        #expect(found == 0)
        // The original index has all chunks.
        try write(index, to: path)
        ChunkIndexFile.search(path, keys: keys) { _, _ in found += 1 }
        #expect(found == keys.count && found > 10)
    }
}
