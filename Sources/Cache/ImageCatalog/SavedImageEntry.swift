package import ClusterModel
package import Interfaces
package import OCI

/// One save of an image under one name, as nodes store and exchange it.
package struct SavedImageEntry: Hashable, Sendable {
    /// Identifies an entry; saving the same image under the same name replaces it.
    package struct Key: Hashable, Sendable {
        let scope: CacheScope
        let repository: String
        let tag: String?
        let root: Digest

        package init(_ image: SavedImage) {
            scope = image.scope
            repository = image.repository
            tag = image.tag
            root = image.root.digest
        }

        /// A hash that is the same on all nodes.
        package var digest: Digest { Digest.of("\(scope.path)\n\(repository)\n\(tag ?? "")\n\(root)".utf8) }
    }

    /// The image with the tag under which it was saved, even if a newer image has taken it.
    package let image: SavedImage
    /// Orders the saves of a tag: Unix milliseconds, but above every earlier save that the writer knew.
    package let stamp: Int64
    package let writer: PeerID
    /// Whether this is a tombstone, which lasts until the image would have expired.
    package let isRemoved: Bool
    /// The number of changes of the holders.
    package let generation: UInt32
    /// A hash of the key and the version, which orders concurrent changes of the holders.
    package let versionHash: UInt64

    package init(_ image: SavedImage, stamp: Int64, writer: PeerID, isRemoved: Bool = false, generation: UInt32 = 0) {
        self.image = image
        self.stamp = stamp
        self.writer = writer
        self.isRemoved = isRemoved
        self.generation = generation
        let text: String =
            "\(Key(image).digest) \(stamp) \(writer) \(isRemoved) \(image.expires) \(generation) "
            + "\(image.holders.map(\.rawValue))"
        versionHash = Digest.of(text.utf8).firstWord
    }

    package var key: Key { Key(image) }

    /// Whether it is neither removed nor expired at a Unix time in seconds.
    package func isLive(at now: Int64) -> Bool { !isRemoved && now < image.expires }

    /// Returns the next version, with other holders.
    package func held(by holders: [PeerID]) -> Self {
        var image = image
        image.holders = holders
        return Self(image, stamp: stamp, writer: writer, isRemoved: isRemoved, generation: generation &+ 1)
    }

    /// Returns the version that expires at a later time.
    func renewed(until expires: Int64) -> Self {
        var renewed: SavedImage = image
        renewed.expires = expires
        return Self(renewed, stamp: stamp, writer: writer, isRemoved: isRemoved, generation: generation)
    }

    /// The tombstone of this save, which does not affect a later one.
    package var removed: Self {
        var image = image
        image.blobs = [image.root]
        image.holders = []
        image.origins = []
        return Self(image, stamp: stamp, writer: writer, isRemoved: true)
    }

    /// Orders all versions and saves totally, so that every node picks the same winner.
    ///
    /// A renewal wins over a concurrent change of the holders, which is repeated. So an expiry never moves back.
    package func supersedes(_ other: Self) -> Bool {
        guard save == other.save else { return save > other.save }
        return (isRemoved ? 1 : 0, image.expires, generation, versionHash) > (
            other.isRemoved ? 1 : 0, other.image.expires, other.generation, other.versionHash
        )
    }

    private var save: (Int64, PeerID, Digest) { (stamp, writer, image.root.digest) }
}
