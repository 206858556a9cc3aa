import ClusterModel
import History
import Interfaces
import OCI
import Testing

struct HistoryEntryTests {
    private static func entry(_ reference: String, created: Int64, completed: Int64? = nil) -> HistoryEntry {
        var entry = HistoryEntry(reference: reference, created: created)
        entry.completed = completed
        return entry
    }

    @Test func `an entry survives its encoding, and every truncation is refused`() throws {
        var entry = Self.entry("b1", created: 5, completed: 9)
        entry.blobs = [HistoryBlob(digest: Digest.of([1]), size: 7)]
        entry.isPinned = true
        entry.generation = 3
        entry.document = [1, 2, 3]
        let bytes = entry.encoded()
        #expect(try HistoryEntry(decoding: bytes) == entry)
        for count in bytes.indices {
            #expect(throws: CodecError.self) { try HistoryEntry(decoding: Array(bytes[..<count])) }
        }
        #expect(throws: CodecError.trailingBytes) { try HistoryEntry(decoding: bytes + [0]) }
    }

    @Test func `only a scoped entry has the new format, and no other scope replaces it`() throws {
        var (first, later) = (Self.entry("a", created: 1, completed: 2), Self.entry("a", created: 3))
        #expect(first.encoded().first == 1)
        (first.scope, later.scope) = (try #require(CacheScope("shop/main")), try #require(CacheScope("bank")))
        #expect(first.encoded().first == 2)
        #expect(try HistoryEntry(decoding: first.encoded()) == first)
        #expect(HistoryMerge.merged([[first], [later]]) == [first])
        #expect(HistoryMerge.merged([[later], [first]]) == [first])
        #expect(Self.entry("a", created: 3).supersedes(first))
    }

    @Test func `the newest entry for a reference wins a merge`() {
        let running = Self.entry("a", created: 1)
        let over = Self.entry("a", created: 1, completed: 2)
        var pinned = over
        pinned.generation = 1
        var deleted = Self.entry("a", created: 3)
        deleted.isDeleted = true
        let again = Self.entry("a", created: 4)
        let other = Self.entry("b", created: 0)
        #expect(HistoryMerge.merged([[over, other], [running]]) == [other, over])
        #expect(HistoryMerge.merged([[pinned], [over]]) == [pinned])
        #expect(HistoryMerge.merged([[deleted], [pinned, running]]) == [deleted])
        #expect(HistoryMerge.merged([[again], [deleted]]) == [again])
    }

    @Test func `neither a deletion nor a later build hides a running one`() {
        let (running, later) = (Self.entry("a", created: 1), Self.entry("a", created: 2, completed: 3))
        var deleted = Self.entry("a", created: 4)
        deleted.isDeleted = true
        #expect(HistoryMerge.merged([[running], [later]]) == [running])
        #expect(HistoryMerge.merged([[deleted], [running]]) == [running])
    }

    @Test func `a record expires when it is old and not among the newest`() {
        let second: Int64 = 1_000_000_000
        let limits = HistoryLimits(age: .seconds(10), count: 2)
        var entries = (1...5).map { Self.entry("\($0)", created: Int64($0) * second, completed: Int64($0) * second) }
        #expect(limits.expired(of: entries, at: 12 * second) == ["1"])
        #expect(limits.expired(of: entries, at: 100 * second) == ["3", "2", "1"])
        entries[0].isPinned = true
        #expect(limits.expired(of: entries, at: 100 * second) == ["3", "2"])
        // A pinned record does not count against the limit.
        entries[4].isPinned = true
        #expect(limits.expired(of: entries, at: 100 * second) == ["2"])
    }

    @Test func `the oldest records are evicted when their blobs exceed the size limit, regardless of age`() {
        let limits = HistoryLimits(age: .seconds(1_000), count: 50)
        var entries = (1...3).map { Self.entry("\($0)", created: Int64($0), completed: Int64($0)) }
        for index in entries.indices {
            entries[index].blobs = [
                HistoryBlob(digest: Digest.of([UInt8(index)]), size: HistoryLimits.blobBytesMax / 2)
            ]
        }
        #expect(limits.expired(of: entries, at: 5) == ["1"])
    }

    @Test(arguments: ["bank", "shop/main/pr-7", "shop/main/guests"])
    func `a client that fills the history from 10,000 scopes evicts only its own records`(parent: String) throws {
        var entries: [HistoryEntry] = []
        func add(_ reference: String, in path: String, bytes: Int64 = 0) throws {
            var entry = Self.entry(reference, created: Int64(entries.count), completed: Int64(entries.count))
            entry.scope = try #require(CacheScope(path))
            entry.blobs = [HistoryBlob(digest: Digest.of([1]), size: bytes)]
            entries.append(entry)
        }
        for path in ["", "shop/main", "shop/main/pr-8"] {
            for number in 0..<100 { try add("kept-\(path)-\(number)", in: path, bytes: 1 << 20) }
        }
        for number in 0..<10_000 { try add("flood-\(number)", in: "\(parent)/s\(number)") }
        try add("flood-large", in: parent, bytes: HistoryLimits.blobBytesMax)
        let expired = HistoryLimits.standard.expired(of: entries, at: 20_000)
        #expect(expired.count == entries.count - HistoryLimits.entriesMax)
        #expect(expired.allSatisfy { $0.hasPrefix("flood-") })
        #expect(expired.contains("flood-0") && !expired.contains("flood-9999"))
    }

    private static func entries(_ count: Int, in path: String, from first: Int64, bytes: Int64 = 0) -> [HistoryEntry] {
        (first..<first + Int64(count)).map { time in
            var entry = entry("\(path) \(time)", created: time, completed: time)
            entry.scope = CacheScope(path) ?? .root
            entry.blobs = [HistoryBlob(digest: Digest.of([1]), size: bytes)]
            return entry
        }
    }

    @Test func `newer builds of others expire no record of a team, and a small disk keeps fewer logs`() {
        var limits = HistoryLimits(age: .zero, count: 2)
        let entries = ["shop/main", "shop/main/pr-1", "bank"].enumerated().flatMap {
            Self.entries($0 == 0 ? 2 : 3, in: $1, from: Int64(10 * $0), bytes: $0 == 1 ? 20 << 20 : 0)
        }
        #expect(limits.expired(of: entries, at: 100) == ["bank 20", "shop/main/pr-1 10"])
        limits.fit(inCacheOf: 300 << 20)
        #expect(limits.expired(of: entries, at: 100) == ["bank 20", "shop/main/pr-1 10", "shop/main/pr-1 11"])
    }

    @Test func `nobody uses up the pins of others, by count or by size`() {
        func refuses(_ path: String, after count: Int, in other: String, bytes: Int64 = 0) -> Bool {
            var pinned = Self.entries(count, in: other, from: 0, bytes: bytes)
            for index in pinned.indices { pinned[index].isPinned = true }
            let new = Self.entries(1, in: path, from: 5_000)
            return HistoryLimits.standard.refusal(toPin: new[0], among: pinned + new) != nil
        }
        #expect(!refuses("shop/pr-1", after: 124, in: "shop/pr-1") && refuses("shop/pr-1", after: 125, in: "shop/pr-1"))
        #expect(refuses("bank/pr-2", after: 250, in: "shop/pr-1") && !refuses("shop", after: 250, in: "shop/pr-1"))
        #expect(refuses("shop/pr-1", after: 5, in: "shop/pr-1", bytes: 64 << 20))
        #expect(!refuses("shop", after: 999, in: "shop") && !refuses("", after: 999, in: ""))
    }

    @Test func `an image's documents are found without its layers`() async throws {
        func document(_ mediaType: String, _ text: String) -> (Descriptor, [UInt8]) {
            let bytes = Array(text.utf8)
            return (Descriptor(mediaType: mediaType, digest: Digest.of(bytes), size: Int64(bytes.count)), bytes)
        }
        func json(_ descriptor: Descriptor) -> String {
            #"{"mediaType":"\#(descriptor.mediaType)","digest":"\#(descriptor.digest)","size":\#(descriptor.size)}"#
        }
        let config = document(MediaType.ociConfig, "{}")
        let layer = Descriptor(mediaType: MediaType.ociLayerGzip, digest: Digest.of([1]), size: 1 << 30)
        let manifest = document(
            MediaType.ociManifest, #"{"config":\#(json(config.0)),"layers":[\#(json(layer))]}"#)
        let index = document(MediaType.ociIndex, #"{"manifests":[\#(json(manifest.0)),\#(json(manifest.0))]}"#)
        let known = Dictionary(uniqueKeysWithValues: [config, manifest, index].map { ($0.0.digest, $0.1) })
        var found: [Digest] = []
        try await ImageDocuments.walk(from: index.0, read: { try #require(known[$0.digest]) }) { document, _ in
            found.append(document.digest)
        }
        #expect(found == [index.0.digest, manifest.0.digest, config.0.digest])
    }
}
