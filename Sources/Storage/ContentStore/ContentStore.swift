internal import Files
internal import Glibc
package import OCI
internal import Synchronization
package import Tasks

/// A content-addressed store of blobs on disk.
///
/// A blob is either complete, verified and durable, or absent. Blobs are in `blobs/sha256/<hex>`, and unfinished writes
/// in `ingest/<number>`. The store is thread-safe; only one process may write to a root.
package final class ContentStore: Sendable {
    package let root: String
    let disk: DiskCalls
    let checksums = ChecksumCache()
    let onDamage: @Sendable (String) -> Void
    private let ingests = Atomic<UInt64>(0)
    let leases = Mutex(BlobLeases())
    let streams = Mutex<[GrowingBlob.Stream]>([])

    /// Opens the store at `root`, creates its directories, and removes unfinished writes.
    ///
    /// `onDamage` gets a description of each damaged blob that the store deletes.
    package init(
        root: String, disk: DiskCalls = .system, onDamage: @escaping @Sendable (String) -> Void = { _ in }
    ) throws(ContentStoreError) {
        self.onDamage = onDamage
        self.root = root
        self.disk = disk
        for path in [root, root + "/blobs", root + "/blobs/sha256", root + "/ingest"] {
            guard mkdir(path, 0o700) == 0 || errno == EEXIST else { throw .last("mkdir", path) }
        }
        for name in try Self.names(in: root + "/ingest") { unlink(root + "/ingest/" + name) }
    }

    /// Opens the store at `root` read-only, while another process may be using it.
    package init(reading root: String) {
        self.root = root
        disk = .system
        onDamage = { _ in }
    }

    package func path(of digest: Digest) -> String { root + "/blobs/sha256/" + digest.hex }

    package func contains(_ digest: Digest) -> Bool {
        // Touch first, so that a blob found here is not evicted afterwards.
        touch(digest)
        return access(path(of: digest), F_OK) == 0
    }

    /// Records an access for the leases and the account of the current cache scope.
    private func touch(_ digest: Digest) {
        let account = DiskWrite.account
        leases.withLock { $0.touch(digest, in: account?.scopePath ?? "") }
        account?.used(path(of: digest))
    }

    /// Returns a blob's size in bytes.
    ///
    /// - Throws: `.notFound`.
    package func size(of digest: Digest) throws(ContentStoreError) -> Int64 {
        var status = stat()
        guard stat(path(of: digest), &status) == 0 else {
            throw errno == ENOENT ? .notFound(digest) : .last("stat", path(of: digest))
        }
        return Int64(status.st_size)
    }

    /// Starts writing a blob.
    ///
    /// The blob is invisible until `BlobWriter.commit`; releasing the writer discards it.
    package func ingest(chargedTo account: (any DiskAccount)? = .current) throws(ContentStoreError) -> BlobWriter {
        let number = ingests.add(1, ordering: .relaxed).newValue
        return try BlobWriter(store: self, path: root + "/ingest/\(number)", chargedTo: account)
    }

    /// Stores a blob from memory.
    ///
    /// - Throws: `.digestMismatch` if its digest differs from `expected`.
    @discardableResult
    package func put(_ bytes: [UInt8], expected: Digest? = nil) throws(ContentStoreError) -> Digest {
        let writer = try ingest()
        try writer.write(bytes)
        return try writer.commit(expected: expected)
    }

    /// Opens a blob for reading; it can be read to its end even if it is deleted meanwhile.
    package func reader(of digest: Digest) throws(ContentStoreError) -> BlobReader {
        touch(digest)
        return try BlobReader(path: path(of: digest), digest: digest)
    }

    /// Reads and verifies a whole blob, such as a manifest or config.
    ///
    /// - Throws: `.tooLarge`, before any allocation, if it exceeds `maximum` bytes; `.notFound` also for a damaged
    ///   blob, which is deleted.
    package func read(_ digest: Digest, maximum: Int64 = 64 << 20) throws(ContentStoreError) -> [UInt8] {
        let reader = try reader(of: digest)
        guard reader.size <= maximum else { throw .tooLarge(digest, size: reader.size, maximum: maximum) }
        let bytes = try reader.bytes(at: 0, count: Int(reader.size))
        let actual = Digest.of(bytes)
        guard actual == digest else {
            try discard(reader, BlobDamage(digest: digest, path: reader.path, size: reader.size, actual: actual))
            throw .notFound(digest)
        }
        return bytes
    }

    /// Deletes a blob if it exists.
    package func delete(_ digest: Digest) throws(ContentStoreError) {
        guard unlink(path(of: digest)) == 0 || errno == ENOENT else { throw .last("unlink", path(of: digest)) }
    }

    /// Returns a blob's disk usage and its last write and read times in Unix nanoseconds; nil if it does not exist.
    ///
    /// File systems update the read time once a day or never, so it is at least the write time.
    package func facts(of digest: Digest) -> (bytes: Int64, written: Int64, read: Int64)? {
        guard let status = stat.of(path(of: digest), followingLinks: true) else { return nil }
        func nanoseconds(_ time: timespec) -> Int64 { Int64(time.tv_sec) * 1_000_000_000 + Int64(time.tv_nsec) }
        let written = nanoseconds(status.st_mtim)
        // st_blocks counts 512-byte units (stat(3type)).
        return (Int64(status.st_blocks) * 512, written, max(written, nanoseconds(status.st_atim)))
    }

    /// Lists all blobs in digest order.
    package func list() throws(ContentStoreError) -> [Digest] {
        try Self.names(in: root + "/blobs/sha256").compactMap { Digest(hex: $0) }.sorted()
    }

    /// Moves a verified, synced file into place and syncs the directory.
    func adopt(_ file: String, as digest: Digest) throws(ContentStoreError) {
        let target = path(of: digest)
        touch(digest)
        // A second writer of the same blob replaces identical bytes; open readers keep their inode.
        guard disk.rename(file, target) == 0 else { throw .last("rename", target) }
        let blobs = root + "/blobs/sha256"
        let directory = try ContentStoreError.converting(FileDescriptor.open(blobs, O_RDONLY | O_DIRECTORY))
        guard disk.sync(directory.number) == 0 else { throw .last("fsync", blobs) }
    }

    private static func names(in path: String) throws(ContentStoreError) -> [String] {
        try ContentStoreError.converting(DirectoryListing.names(in: .open(path, O_RDONLY | O_DIRECTORY), shown: path))
            .map { String(decoding: $0, as: UTF8.self) }
    }
}
