internal import Dispatch
internal import Files
package import OCI
internal import Synchronization
package import Tasks

/// The file of a blob that is being downloaded: one task writes it, and any number of readers follow.
///
/// The bytes are unverified until the writer commits. The file stays readable afterwards, even if the blob is deleted.
package final class GrowingBlob: Sendable {
    fileprivate enum Status {
        case growing
        case verified
        case abandoned
    }

    private struct State {
        var written: Int64 = 0
        var status = Status.growing
        /// Fulfilled at the next change; nil while nobody waits for one.
        var changed: Promise<Void>?
    }

    /// The open file, which grows beyond the reader's `size`.
    package let reader: BlobReader
    private let store: ContentStore
    private let writer: BlobWriter
    private let scopePath: String?
    private let state = Mutex(State())

    /// Creates an empty file; the caller must call `commit` or `abort`.
    package init(
        _ digest: Digest, in store: ContentStore, chargedTo account: (any DiskAccount)?
    ) throws(ContentStoreError) {
        let writer = try store.ingest(chargedTo: account)
        scopePath = account?.scopePath
        reader = try writer.reader(as: digest)
        self.writer = writer
        self.store = store
    }

    /// The number of bytes that can be read.
    package var written: Int64 { state.withLock { $0.written } }

    fileprivate var status: Status { state.withLock { $0.status } }

    // MARK: Writing

    /// Appends bytes.
    ///
    /// - Throws: `.diskFull` or `.shareExceeded`, after which the file must be aborted.
    package func write(_ bytes: [UInt8]) throws(ContentStoreError) {
        try writer.write(bytes)
        update { $0.written += Int64(bytes.count) }
    }

    /// Verifies and stores the blob; readers do not wait for the sync.
    ///
    /// - Throws: `.digestMismatch`, of which readers learn only at `abort`.
    package func commit() async throws {
        let (expected, actual) = (reader.digest, writer.digest)
        guard actual == expected else { throw ContentStoreError.digestMismatch(expected: expected, actual: actual) }
        update { $0.status = .verified }
        _ = try await BlockingThread.run { [writer] in try writer.commit() }
    }

    /// Discards the bytes and makes the readers fail; it has no effect after `commit`.
    package func abort() {
        writer.abort()
        update { if $0.status == .growing { $0.status = .abandoned } }
    }

    private func update(_ change: (inout State) -> Void) {
        state.withLock { state in
            change(&state)
            return state.changed.take()
        }?.fulfil(())
        for stream in store.streams.withLock({ $0 })
        where stream.digest == reader.digest && stream.scopePath == scopePath {
            stream.wake(for: self)
        }
    }

    // MARK: Following

    /// Waits for bytes at `offset`, and returns up to `count`; none at the end of the verified blob.
    ///
    /// - Throws: `.notFound` if the file was aborted.
    package func bytes(at offset: Int64, count: Int) async throws -> [UInt8] {
        let available = try await wait(beyond: offset).written - offset
        guard available > 0 else { return [] }
        return try reader.file.bytes(at: offset, count: Int(min(available, Int64(count))), name: reader.path)
    }

    /// Waits until the first byte of a range can be read, and returns the end of its readable part.
    ///
    /// The range's last byte is withheld until the whole blob has matched its digest.
    ///
    /// - Throws: `.notFound` if the file was aborted.
    package func readableEnd(of range: Range<Int64>) async throws -> Int64 {
        let reached = try await wait(beyond: range.count > 1 ? range.lowerBound : .max)
        return reached.status == .verified ? range.upperBound : min(reached.written, range.upperBound - 1)
    }

    /// Waits until more than `offset` bytes are written or the blob is verified.
    private func wait(beyond offset: Int64) async throws -> State {
        while true {
            try Task.checkCancellation()
            let (current, changed) = state.withLock { state -> (State, Promise<Void>?) in
                guard state.status == .growing, state.written <= offset else { return (state, nil) }
                state.changed = state.changed ?? Promise()
                return (state, state.changed)
            }
            guard current.status != .abandoned else { throw ContentStoreError.notFound(reader.digest) }
            guard let changed else { return current }
            try await changed.value
        }
    }

    /// Blocking, sequential reads from the first download of a blob that makes progress, for unpacking.
    ///
    /// The bytes are unverified until `read` returns 0. So it reads only from downloads of its own cache scope: another
    /// one could make it unpack anything.
    package final class Stream: Sendable {
        fileprivate let digest: Digest
        fileprivate let scopePath = DiskWrite.account?.scopePath
        private let store: ContentStore
        private let state = Mutex<(file: GrowingBlob?, isClosed: Bool)>((nil, false))
        private let position = Atomic<Int64>(0)
        private let changed = DispatchSemaphore(value: 0)

        /// Waits for a current or future download; the caller must call `close` when it is over.
        package init(of digest: Digest, in store: ContentStore) {
            self.digest = digest
            self.store = store
            store.streams.withLock { $0.append(self) }
        }

        /// Reads the next bytes, and blocks the thread until there are some or `close` is called.
        ///
        /// - Throws: `.notFound` if the download was aborted, or is incomplete after `close`.
        package func read(into buffer: UnsafeMutableRawBufferPointer) throws -> Int {
            while true {
                let (file, isClosed) = state.withLock { $0 }
                let status = file?.status ?? .growing
                guard status == .verified || (status == .growing && !isClosed) else {
                    throw ContentStoreError.notFound(digest)
                }
                let count = try file?.reader.read(into: buffer, at: position.load(ordering: .relaxed)) ?? 0
                position.add(Int64(count), ordering: .relaxed)
                if count > 0 || status == .verified { return count }
                changed.wait()
            }
        }

        /// Stops waiting for data; a verified blob can still be read to its end.
        package func close() {
            store.streams.withLock { $0.removeAll { $0 === self } }
            state.withLock { $0.isClosed = true }
            changed.signal()
        }

        fileprivate func wake(for file: GrowingBlob) {
            if file.status != .abandoned { state.withLock { $0.file = $0.file ?? file } }
            changed.signal()
        }
    }
}
