internal import OCI
internal import Tasks

/// The layers that a node is unpacking, so that concurrent pulls of images with common layers unpack each one once.
///
/// Only pulls of one cache scope wait for each other, because a pull's source decides how long it takes.
struct ActiveUnpacks: Sendable {
    struct Key: Hashable {
        let chainID: Digest
        let scopePath = DiskWrite.account?.scopePath
    }

    /// How long a pull that has its blob waits for another one, whose own source may have stalled.
    var timeout: Duration = .seconds(10)
    let locks = KeyedLock<Key>()
}
