import ClusterModel
import Interfaces
import OCI
import Synchronization

/// Saved images without blobs, as after the loss of all holders.
final class MemoryImages: SavedImageBackend, SavedImageIndex, SavedBlobReader {
    let saved = Mutex<[SavedImage]>([])
    let pushes = Mutex<[ImagePush]>([])

    var index: any SavedImageIndex { self }

    func renew(_ image: SavedImage) {}
    var blobs: any SavedBlobReader { self }

    /// Saves an image of the repository `app`.
    func save(_ tag: String?, _ digest: Digest, in scope: CacheScope, origins: [UInt8] = []) {
        let root = Descriptor(mediaType: MediaType.ociIndex, digest: digest, size: 1)
        var image = SavedImage(
            scope: scope, repository: "app", tag: tag, root: root, blobs: [root], build: "", isSecret: false,
            created: 0, expires: 1)
        image.origins = origins
        saved.withLock { $0.insert(image, at: 0) }
    }

    func holderNames(of image: SavedImage) -> [String] { [] }
    func push(_ push: ImagePush, progress: @escaping @Sendable (String) -> Void) { pushes.withLock { $0.append(push) } }

    func images(below scope: CacheScope) -> [SavedImage] { saved.withLock { $0.filter { scope.contains($0.scope) } } }
    func remove(_ images: [SavedImage]) { saved.withLock { $0.removeAll(where: images.contains) } }
    func image(in repository: String, tagged tag: String, for reader: CacheScope) -> SavedImage? { nil }
    func images(in repository: String, containing digest: Digest, for reader: CacheScope) -> [SavedImage] { [] }
    func images(in repository: String, for reader: CacheScope, within limit: Duration) -> [SavedImage] { [] }
    func restrictedImages(in repository: String, for reader: CacheScope) -> [SavedImage] { [] }

    func document(_ blob: Descriptor, of image: SavedImage) throws -> [UInt8] { throw BuildError("no holder") }
    func write(_ blob: Descriptor, of image: SavedImage, range: Range<Int64>, to sink: any ByteSink) {}
    func fetch(_ blob: Descriptor, of image: SavedImage) {}
}
