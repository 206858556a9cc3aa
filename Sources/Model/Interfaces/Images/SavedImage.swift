package import ClusterModel
package import OCI

/// An image that the cluster keeps for pulls, under a name in a cache scope.
package struct SavedImage: Hashable, Sendable {
    package var scope: CacheScope
    /// The name without a registry host, such as `team/app`.
    package var repository: String
    /// Nil if the image was saved by digest, or if a newer image has taken its tag.
    package var tag: String?
    /// The index, or the only manifest.
    package var root: Descriptor
    /// The media type, digest and size of every distinct index, manifest, config and layer, including `root`.
    package var blobs: [Descriptor]
    /// The reference of the build that saved it.
    package var build: String
    /// The verified name of that build's client; empty if it was not authenticated.
    package var client = ""
    /// The encoded `Lineage.origins` of that build and of all that it used, by which `cache revoke` selects the image.
    package var origins: [UInt8] = []
    /// Whether it derives from a step that had a secret or an SSH agent.
    package var isSecret: Bool
    /// The Unix time in seconds at which it was saved.
    package var created: Int64
    /// The Unix time in seconds from which it is no longer served.
    package var expires: Int64
    /// The nodes that keep all of its blobs.
    package var holders: [PeerID] = []

    package init(
        scope: CacheScope, repository: String, tag: String?, root: Descriptor, blobs: [Descriptor], build: String,
        isSecret: Bool, created: Int64, expires: Int64
    ) {
        self.scope = scope
        self.repository = repository
        self.tag = tag
        self.root = root
        self.blobs = blobs
        self.build = build
        self.isSecret = isSecret
        self.created = created
        self.expires = expires
    }

    /// `SCOPE:REPOSITORY[:TAG]@DIGEST`, for the audit log.
    package var auditText: String { "\(scope):\(repository)\(tag.map { ":" + $0 } ?? "")@\(root.digest)" }

    /// The total size of its blobs in bytes.
    package var bytes: Int64 { blobs.reduce(0) { $0 + $1.size } }
}

/// The cluster's index of saved images, which omits those that have expired or were removed.
///
/// A `reader` sees the images of its scope and of its ancestors. It sees an ancestor's secret image only if the
/// ancestor shares its secret results. Of equal tags, that of the nearest scope hides the others.
package protocol SavedImageIndex: Sendable {
    /// Returns the image that has a tag; it reflects every save and removal that has returned.
    func image(in repository: String, tagged tag: String, for reader: CacheScope) async -> SavedImage?

    /// Returns the images of a repository that contain a manifest or a blob.
    func images(in repository: String, containing digest: Digest, for reader: CacheScope) async -> [SavedImage]

    /// Returns all images of a repository, with and without tags.
    func images(in repository: String, for reader: CacheScope) async -> [SavedImage]

    /// Returns the images of a scope and of its descendants, newest first.
    func images(below scope: CacheScope) async -> [SavedImage]

    /// Removes images, each with its tag, on all nodes.
    func remove(_ images: [SavedImage]) async throws
}

/// Reads the blobs of saved images at any node, from its own store or from holders.
package protocol SavedBlobReader: Sendable {
    /// Returns the verified bytes of an index, a manifest or a config.
    func document(_ blob: Descriptor, of image: SavedImage) async throws -> [UInt8]

    /// Writes a range of a blob's bytes, and continues from another holder if one fails.
    func write(_ blob: Descriptor, of image: SavedImage, range: Range<Int64>, to sink: any ByteSink) async throws

    /// Puts a blob into this node's content store, unless it is there.
    func fetch(_ blob: Descriptor, of image: SavedImage) async throws
}
