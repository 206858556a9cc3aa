internal import Files
internal import Glibc
package import OCI
internal import Synchronization
internal import Tasks

/// Writes a blob to a temporary file and hashes it on the way.
package final class BlobWriter: Sendable {
    /// Write-back starts after this many bytes, so that the commit has little left to wait for.
    private static let writeBackBytes: Int64 = 16 << 20

    private struct State {
        /// Nil after commit or abort.
        var file: FileDescriptor?
        var hasher = DigestHasher()
        var checksum: UInt32 = 0
        var written: Int64 = 0
    }

    private let store: ContentStore
    private let path: String
    private let state: Mutex<State>
    private let charged: DiskWrite

    init(store: ContentStore, path: String, chargedTo account: (any DiskAccount)?) throws(ContentStoreError) {
        let file = try ContentStoreError.converting(FileDescriptor.open(path, O_RDWR | O_CREAT | O_EXCL, mode: 0o600))
        self.store = store
        self.path = path
        charged = DiskWrite(chargedTo: account)
        state = Mutex(State(file: file))
    }

    deinit { abort() }

    /// The number of bytes written.
    package var written: Int64 { state.withLock { $0.written } }

    /// The digest of the bytes written.
    package var digest: Digest { state.withLock { $0.hasher.finish() } }

    /// Opens the unfinished file, which grows beyond the reader's `size` and stays readable after commit or abort.
    func reader(as digest: Digest) throws(ContentStoreError) -> BlobReader {
        try BlobReader(path: path, digest: digest)
    }

    /// Appends bytes.
    ///
    /// - Throws: `.diskFull` or `.shareExceeded`, after which the writer must be discarded.
    package func write(_ bytes: UnsafeRawBufferPointer) throws(ContentStoreError) {
        try state.withLock { state throws(ContentStoreError) in
            guard let file = state.file else { preconditionFailure("a blob writer was used after commit or abort") }
            do throws(DiskShareError) { try charged.add(Int64(bytes.count)) } catch { throw .shareExceeded(error) }
            try ContentStoreError.converting(file.writeAll(bytes, name: path))
            state.hasher.update(bytes)
            state.checksum = ChecksumCache.checksum(bytes, after: state.checksum)
            state.written += Int64(bytes.count)
            if state.written % Self.writeBackBytes < bytes.count { file.startWriteback() }
        }
    }

    package func write(_ bytes: some Sequence<UInt8>) throws(ContentStoreError) {
        try [UInt8](bytes).withUnsafeBufferPointer { buffer throws(ContentStoreError) in
            try write(UnsafeRawBufferPointer(buffer))
        }
    }

    /// Verifies, syncs and publishes the blob; an existing copy is kept unless it is damaged.
    ///
    /// - Throws: `.digestMismatch` if the digest differs from `expected`; the bytes are then discarded.
    @discardableResult
    package func commit(expected: Digest? = nil) throws(ContentStoreError) -> Digest {
        let digest = digest
        if let expected, expected != digest {
            abort()
            throw .digestMismatch(expected: expected, actual: digest)
        }
        store.checksums.insert(state.withLock { $0.checksum }, for: digest)
        if try store.verify(digest) {
            abort()
            return digest
        }
        try state.withLock { state throws(ContentStoreError) in
            guard let file = state.file else { preconditionFailure("a blob writer was used after commit or abort") }
            guard store.disk.sync(file.number) == 0 else { throw .last("fsync", path) }
            charged.end()
            charged.account?.stored(path, bytes: state.written)
            try store.adopt(path, as: digest)
            state.file = nil
        }
        return digest
    }

    /// Discards the bytes; it has no effect after `commit`.
    package func abort() {
        state.withLock { state in
            guard state.file != nil else { return }
            unlink(path)
            charged.end()
            state.file = nil
        }
    }
}
