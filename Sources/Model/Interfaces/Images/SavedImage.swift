package import ClusterModel
package import OCI

/// An image that the cluster keeps for pulls, under a name in a cache scope.
package struct SavedImage: Hashable, Sendable {
    /// The most private images, which bounds the size of the index; with more, the image is secret.
    package static let privateImagesMax = 8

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
    /// Whether it derives from a secret, an SSH agent, or another private source than `privateImages`.
    package var isSecret: Bool
    /// The registry images that it derives from and that need credentials, each with its digest.
    package var privateImages: [Reference] = []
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

    /// Whether nothing that it derives from needed credentials.
    package var isPublic: Bool { !isSecret && privateImages.isEmpty }

    /// The total size of its blobs in bytes.
    package var bytes: Int64 { blobs.reduce(0) { $0 + $1.size } }
}

/// The cluster's index of saved images, which omits those that have expired or were removed.
///
/// A `reader` sees the images of its scope and of those ancestors that share them. It sees one that is not public only
/// if the ancestor also shares its secret results. Of equal tags, that of the nearest scope hides the others.
package protocol SavedImageIndex: Sendable {
    /// Returns the image that has a tag; it reflects every save and removal that has returned.
    ///
    /// - Throws: `BuildError` if too few nodes respond to be sure of that.
    func image(in repository: String, tagged tag: String, for reader: CacheScope) async throws -> SavedImage?

    /// Returns the images of a repository that contain a manifest or a blob.
    ///
    /// - Throws: `BuildError` if too few nodes respond, and this node knows no such image.
    func images(in repository: String, containing digest: Digest, for reader: CacheScope) async throws -> [SavedImage]

    /// Returns all images of a repository, with and without tags.
    ///
    /// - Throws: `BuildError` if too few nodes respond within `limit`.
    func images(in repository: String, for reader: CacheScope, within limit: Duration) async throws -> [SavedImage]

    /// Returns the further images of a repository that the reader may use if it has access to their `privateImages`.
    ///
    /// They are as recent as the last other read, which asks other nodes.
    func restrictedImages(in repository: String, for reader: CacheScope) async -> [SavedImage]

    /// Returns the images of a scope and of its descendants, newest first; this node's if too few nodes respond.
    func images(below scope: CacheScope) async -> [SavedImage]

    /// Restarts the time to live of an image that somebody uses.
    func renew(_ image: SavedImage) async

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
