internal import ContentStore
internal import Glibc
internal import OCI
internal import Synchronization
internal import Testing

/// A temporary directory that is removed after the test.
private final class Directory {
    let path: String
    private static let numbers = Atomic<Int>(0)

    init() {
        let base = getenv("TMPDIR").map { String(cString: $0) } ?? "/var/tmp"
        path = base + "/peerbuild-blobs-\(getpid())-\(Self.numbers.add(1, ordering: .relaxed).newValue)"
    }

    deinit { system("rm -rf '\(path)'") }
}

@Suite struct ContentStoreTests {
    @Test func `a blob can be stored, deduplicated, read and deleted`() throws {
        let directory = Directory()
        let store = try ContentStore(root: directory.path)
        let content = (0..<700_000).map { UInt8(truncatingIfNeeded: $0 &* 31) }
        let digest = try store.put(content)
        #expect(digest == Digest.of(content))
        #expect(try store.put(content, expected: digest) == digest)
        #expect(try store.list() == [digest])
        #expect(try store.size(of: digest) == 700_000)
        #expect(try store.read(digest) == content)
        let reader = try store.reader(of: digest)
        #expect(try reader.bytes(at: 699_990, count: 100) == Array(content.suffix(10)))
        try store.delete(digest)
        try store.delete(digest)
        #expect(!store.contains(digest))
        #expect(try reader.bytes(at: 0, count: 3) == Array(content.prefix(3)))
        #expect(throws: ContentStoreError.notFound(digest)) { try store.read(digest) }
        #expect(throws: ContentStoreError.notFound(digest)) { try store.size(of: digest) }
    }

    @Test func `content with an unexpected digest is rejected`() throws {
        let directory = Directory()
        let store = try ContentStore(root: directory.path)
        let wrong = Digest.of([1])
        #expect(throws: ContentStoreError.digestMismatch(expected: wrong, actual: Digest.of([2]))) {
            try store.put([2], expected: wrong)
        }
        #expect(try store.list().isEmpty)
    }

    @Test func `a blob above the size limit is not read into memory`() throws {
        let directory = Directory()
        let store = try ContentStore(root: directory.path)
        let digest = try store.put([1, 2, 3])
        #expect(throws: ContentStoreError.tooLarge(digest, size: 3, maximum: 2)) { try store.read(digest, maximum: 2) }
    }

    @Test func `unfinished writes are removed by the writer and at startup`() throws {
        let directory = Directory()
        let store = try ContentStore(root: directory.path)
        do {
            let writer = try store.ingest()
            try writer.write([1, 2])
            #expect(writer.written == 2)
        }
        #expect(access(directory.path + "/ingest/1", F_OK) != 0)
        // Simulate a file left by a crash.
        close(open(directory.path + "/ingest/77", O_CREAT | O_WRONLY, 0o600))
        let next = try ContentStore(root: directory.path)
        #expect(access(directory.path + "/ingest/77", F_OK) != 0)
        #expect(try next.list().isEmpty)
    }

    @Test func `concurrent writers of one blob all succeed`() async throws {
        let directory = Directory()
        let store = try ContentStore(root: directory.path)
        let content = [UInt8](repeating: 5, count: 100_000)
        let digests = try await withThrowingTaskGroup(of: Digest.self) { group in
            for _ in 0..<16 { group.addTask { try store.put(content) } }
            return try await group.reduce(into: Set()) { $0.insert($1) }
        }
        #expect(digests == [Digest.of(content)])
        #expect(try store.list().count == 1)
    }

    /// Overwrites a byte of the blob's file in place.
    private func damage(_ digest: Digest, in store: ContentStore, at offset: Int) throws {
        let file = open(store.path(of: digest), O_WRONLY)
        try #require(file >= 0)
        defer { close(file) }
        let byte: [UInt8] = [7]
        #expect(pwrite(file, byte, 1, off_t(offset)) == 1)
    }

    @Test func `a blob corrupted on disk is detected and deleted`() throws {
        let directory = Directory()
        let store = try ContentStore(root: directory.path)
        let digest = try store.put([UInt8](repeating: 5, count: 1_300_000))
        #expect(try store.reader(of: digest).damage() == nil)
        try damage(digest, in: store, at: 1_200_000)
        let reader = try store.reader(of: digest)
        let found = try #require(try reader.damage())
        #expect(found.digest == digest && found.size == 1_300_000 && found.path == store.path(of: digest))
        #expect(try found.actual == Digest.of(reader.bytes(at: 0, count: 1_300_000)))
        try store.delete(reader)
        #expect(!store.contains(digest))
        try store.delete(reader)
    }

    @Test func `deleting a damaged blob spares a newer copy of it`() throws {
        let directory = Directory()
        let store = try ContentStore(root: directory.path)
        let content = [UInt8](repeating: 5, count: 100)
        let digest = try store.put(content)
        try damage(digest, in: store, at: 50)
        let old = try store.reader(of: digest)
        try store.delete(digest)
        try store.put(content)
        try store.delete(old)
        #expect(try store.read(digest) == content)
    }

    @Test func `opening a store read-only keeps unfinished writes`() throws {
        let directory = Directory()
        let store = try ContentStore(root: directory.path)
        let digest = try store.put([1, 2, 3])
        let writer = try store.ingest()
        try writer.write([1, 2])
        #expect(try ContentStore(reading: directory.path).list() == [digest])
        #expect(try writer.commit() == Digest.of([1, 2]))
    }
}

@Suite struct GrowingBlobTests {
    private static let digest = Digest.of([1, 2, 3])

    @Test func `readers get bytes as they arrive, and the last byte of a range only after verification`() async throws {
        let directory = Directory()
        let store = try ContentStore(root: directory.path)
        let file = try GrowingBlob(Self.digest, in: store, chargedTo: nil)
        async let first = file.bytes(at: 0, count: 2)
        try file.write([1, 2, 3])
        #expect(try await first == [1, 2])
        #expect(try await file.readableEnd(of: 0..<3) == 2)
        try await file.commit()
        try store.delete(Self.digest)
        #expect(try await file.readableEnd(of: 2..<3) == 3)
        #expect(try await file.bytes(at: 2, count: 9) == [3])
        #expect(try await file.bytes(at: 3, count: 9).isEmpty)
    }

    @Test func `no reader reaches the end of a file with the wrong digest`() async throws {
        let directory = Directory()
        let store = try ContentStore(root: directory.path)
        let stream = GrowingBlob.Stream(of: Self.digest, in: store)
        defer { stream.close() }
        let file = try GrowingBlob(Self.digest, in: store, chargedTo: nil)
        var buffer = [UInt8](repeating: 0, count: 9)
        try file.write([1, 2, 4])
        #expect(try buffer.withUnsafeMutableBytes { try stream.read(into: $0) } == 3)
        await #expect(throws: ContentStoreError.self) { try await file.commit() }
        file.abort()
        await #expect(throws: ContentStoreError.self) { try await file.bytes(at: 3, count: 9) }
        #expect(throws: ContentStoreError.self) { try buffer.withUnsafeMutableBytes { try stream.read(into: $0) } }
        #expect(try store.list().isEmpty)
    }
}
