internal import Dispatch
package import OCI
internal import Synchronization
internal import Tasks

/// Reads a blob while it is being downloaded, from the file of the first writer that makes progress.
///
/// The bytes are unverified until `read` returns 0, which it does only if they have the blob's digest. So it reads
/// only from writers of its own cache scope: another one could make it unpack anything.
package final class BlobFollower: Sendable {
    /// The state of a download.
    enum Status {
        case growing
        case verified
        case abandoned
    }

    private let store: ContentStore
    private let digest: Digest
    let scopePath = DiskWrite.account?.scopePath
    private let state = Mutex<(reader: BlobReader?, status: Status)>((nil, .growing))
    private let changed = DispatchSemaphore(value: 0)

    fileprivate init(of digest: Digest, in store: ContentStore) {
        self.store = store
        self.digest = digest
    }

    /// Reads the next bytes, and blocks the thread until there are some or `close` is called.
    ///
    /// - Throws: `.notFound` if the download was abandoned, had another digest, or was incomplete at `close`.
    package func read(into buffer: UnsafeMutableRawBufferPointer) throws -> Int {
        while true {
            let (reader, status) = state.withLock { $0 }
            guard status != .abandoned else { throw ContentStoreError.notFound(digest) }
            let count = try reader?.read(into: buffer) ?? 0
            if count > 0 || status == .verified { return count }
            changed.wait()
        }
    }

    /// Stops waiting for writers; a verified blob can still be read to its end.
    package func close() {
        store.followers.withLock { $0.removeAll { $0 === self } }
        state.withLock { if $0.status == .growing { $0.status = .abandoned } }
        changed.signal()
    }

    /// Takes note of a change of the file at `path`, in which a writer assembles `blob`.
    func update(_ blob: Digest, at path: String, to status: Status) {
        guard blob == digest else { return }
        state.withLock { state in
            guard state.status == .growing else { return }
            if state.reader == nil, status != .abandoned { state.reader = try? BlobReader(path: path, digest: digest) }
            if state.reader?.path == path { state.status = status }
        }
        changed.signal()
    }
}

extension ContentStore {
    /// Starts following a current or future download of a blob; the caller must close the follower when it is over.
    package func follow(_ digest: Digest) -> BlobFollower {
        let follower = BlobFollower(of: digest, in: self)
        followers.withLock { $0.append(follower) }
        return follower
    }
}
