internal import OCI
internal import Synchronization
internal import Tasks

/// The layers that a node is unpacking, so that concurrent pulls of images with common layers unpack each one once.
///
/// Only pulls of one cache scope wait for each other, because a pull's source decides how long it takes.
final class ActiveUnpacks: Sendable {
    private struct Key: Hashable {
        let chainID: Digest
        let scopePath = DiskWrite.account?.scopePath
    }

    /// How long a pull that has its blob waits for another one, whose own source may have stalled.
    let timeout: Duration
    private let ends = Mutex<[Key: Promise<Void>]>([:])

    init(timeout: Duration = .seconds(10)) { self.timeout = timeout }

    /// Returns the end of another pull's work on a layer; nil if there is none, and the caller must then call `end`.
    func begin(_ chainID: Digest) -> Promise<Void>? {
        let key = Key(chainID: chainID)
        return ends.withLock { ends in
            if let other = ends[key] { return other }
            ends[key] = Promise()
            return nil
        }
    }

    /// Resumes the pulls that wait for a layer, whether it was stored or not.
    func end(_ chainID: Digest) { ends.withLock { $0.removeValue(forKey: Key(chainID: chainID)) }?.fulfil(()) }
}
