internal import Files
internal import Glibc
package import OCI
internal import Synchronization

/// A blob that is being written to a temporary file and hashed on the way.
package final class BlobWriter: Sendable {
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

    init(store: ContentStore, path: String) throws(ContentStoreError) {
        let file: FileDescriptor
        do throws(SystemError) {
            file = try FileDescriptor.open(path, O_RDWR | O_CREAT | O_EXCL, mode: 0o600)
        } catch {
            throw ContentStoreError(error)
        }
        self.store = store
        self.path = path
        state = Mutex(State(file: file))
    }

    deinit { abort() }

    /// Bytes so far.
    package var written: Int64 { state.withLock { $0.written } }

    /// Appends bytes.
    ///
    /// - Throws: `.diskFull`, after which the writer can only be dropped.
    package func write(_ bytes: UnsafeRawBufferPointer) throws(ContentStoreError) {
        try state.withLock { state throws(ContentStoreError) in
            guard let file = state.file else { preconditionFailure("a blob writer was used after commit or abort") }
            do throws(SystemError) { try file.writeAll(bytes, name: path) } catch { throw ContentStoreError(error) }
            state.hasher.update(bytes)
            state.checksum = ChecksumCache.checksum(bytes, after: state.checksum)
            state.written += Int64(bytes.count)
        }
    }

    package func write(_ bytes: some Sequence<UInt8>) throws(ContentStoreError) {
        let contiguous = [UInt8](bytes)
        let result = contiguous.withUnsafeBytes { raw in
            Result { () throws(ContentStoreError) in try write(raw) }
        }
        try result.get()
    }

    /// Bytes that were written already, from `offset`, at most `count` of them; nil once it was committed or aborted.
    package func bytes(at offset: Int64, count: Int) throws(ContentStoreError) -> [UInt8]? {
        try state.withLock { state throws(ContentStoreError) in
            guard let file = state.file else { return nil }
            let wanted = Int(max(0, min(Int64(count), state.written - offset)))
            var failure: SystemError?
            let bytes = [UInt8](unsafeUninitializedCapacity: wanted) { buffer, filled in
                do throws(SystemError) {
                    filled = try file.read(into: UnsafeMutableRawBufferPointer(buffer), at: offset, name: path)
                } catch { failure = error }
            }
            if let failure { throw ContentStoreError(failure) }
            return bytes
        }
    }

    /// Verifies, makes durable and publishes the blob; an existing copy is kept unless it is damaged.
    ///
    /// - Throws: `.wrongContent` when the bytes are not those of `expected`; the bytes are dropped then.
    @discardableResult
    package func commit(expected: Digest? = nil) throws(ContentStoreError) -> Digest {
        let digest = state.withLock { $0.hasher.finish() }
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
            try store.adopt(path, as: digest)
            state.file = nil
        }
        return digest
    }

    /// Drops the bytes; harmless after `commit`.
    package func abort() {
        state.withLock { state in
            guard state.file != nil else { return }
            unlink(path)
            state.file = nil
        }
    }
}
