package import ClusterModel
package import OCI

/// A request to copy a saved image to a registry.
package struct ImagePush: Sendable {
    package var image: SavedImage
    package var destination: Reference
    /// The client's scope, which decides whether the node adds its own credentials.
    package var clientScope: CacheScope
    /// The client's verified name, or empty.
    package var client = ""
    /// Whether HTTP and unverified TLS are allowed.
    package var isInsecure = false
    /// The client's session, which provides the tokens or credentials for the destination's host.
    package var session: (any StepSession)?

    package init(_ image: SavedImage, to destination: Reference, clientScope: CacheScope) {
        self.image = image
        self.destination = destination
        self.clientScope = clientScope
    }
}

/// What `peerbuild image` needs from a node.
package protocol SavedImageBackend: Sendable {
    var index: any SavedImageIndex { get }
    var blobs: any SavedBlobReader { get }

    /// Returns the names of an image's live holders.
    func holderNames(of image: SavedImage) -> [String]

    /// Copies an image to a registry, from a holder if possible; `progress` gets lines for the user.
    func push(_ push: ImagePush, progress: @escaping @Sendable (String) -> Void) async throws
}

extension Reference {
    /// The repository of a saved image with this name, without the `library/` that parsing adds to `app`.
    package var savedRepository: String {
        let parts = repository.split(separator: "/")
        return host == "docker.io" && parts.count == 2 && parts[0] == "library" ? String(parts[1]) : repository
    }
}
