internal import ClusterModel
package import Interfaces
internal import OCI
internal import Registry
internal import Synchronization

/// Gives a node's image source and image exporter access to the cluster's saved images.
package final class SavedImageClient: Sendable {
    private typealias Services = (
        settings: SavedImageSettings, images: any SavedImageIndex & SavedImageWriter, reader: any SavedBlobReader
    )

    /// Longer than gossip takes to declare frozen witnesses dead, which brings others in their place.
    private static let indexTimeout = Duration.seconds(40)

    /// The host of the references that builds print.
    package let pullHost: String
    private let services: Services?
    private let resolutions = Mutex(SessionCache<Reference, Digest>())

    /// Creates a client without saved images, for use outside a node.
    package init() {
        pullHost = SavedImageSettings.builtInName
        services = nil
    }

    /// `pullHost` is nil if the node has neither a registry name nor an HTTP server.
    package init(
        _ settings: SavedImageSettings, pullHost: String?, images: any SavedImageIndex & SavedImageWriter,
        reader: any SavedBlobReader
    ) {
        self.pullHost = pullHost ?? SavedImageSettings.builtInName
        services = (settings, images, reader)
    }

    /// Whether a registry host stands for the cluster itself.
    package func isOwn(host: String) -> Bool { host == pullHost || services?.settings.isOwn(host: host) == true }

    /// Saves images whose blobs are all on this node, and returns warnings.
    package func save(_ images: [SavedImage], confirm: @Sendable () async throws -> Void = {}) async throws -> [String]
    {
        try await available().images.save(images, confirm: confirm)
    }

    /// Resolves a reference in the scope of `credentials`; nil if it names a registry.
    ///
    /// A tag keeps its digest for the rest of the session, but access to that digest is checked each time.
    /// `mayPull` tells whether the client has access to a private image that an ancestor's saved image derives from.
    func open(
        _ reference: Reference, _ credentials: any CredentialSource, mayPull: @Sendable (Reference) async -> Bool
    ) async throws -> SavedImageBlobs? {
        guard isOwn(host: reference.host) else { return nil }
        let services = try available()
        let (repository, scope, session) = (reference.repository, credentials.scope, credentials.session)
        var resolved = reference.digest ?? resolutions.withLock { $0[session, reference] }
        let readable: [SavedImage]
        if let resolved, let found = try? await services.images.images(in: repository, containing: resolved, for: scope)
        {
            readable = found
        } else {
            readable = try await services.images.images(in: repository, for: scope, within: Self.indexTimeout)
        }
        let restricted = scope.isRoot ? [] : await services.images.restrictedImages(in: repository, for: scope)
        if resolved == nil, let tag = reference.tag, let image = (readable + restricted).first(where: { $0.tag == tag })
        {
            resolved = resolutions.withLock {
                let first = $0[session, reference] ?? image.root.digest
                $0[session, reference] = first
                return first
            }
        }
        guard let digest = resolved else { throw ImageError.notSaved(reference.description) }
        // A build controls the bytes of configs and layers, so they must not pass for manifests.
        let isRoot = { (blob: Descriptor) in
            blob.digest == digest && ImageDocument.manifestTypes.contains(blob.mediaType)
        }
        var candidates = readable.filter { $0.blobs.contains(where: isRoot) }
        if candidates.isEmpty, let image = restricted.first(where: { $0.blobs.contains(where: isRoot) }) {
            for base in image.privateImages {
                guard await mayPull(base) else { throw ImageError.notSaved(reference.description) }
            }
            candidates = [image]
        }
        guard let image = candidates.first(where: \.isPublic) ?? candidates.first,
            let root = image.blobs.first(where: isRoot)
        else { throw ImageError.notSaved(reference.description) }
        await services.images.renew(image)
        return SavedImageBlobs(name: reference.description, root: root, image: image, reader: services.reader)
    }

    private func available() throws(BuildError) -> Services {
        guard let services else { throw BuildError("this node keeps no saved images") }
        return services
    }
}

/// The blobs of a saved image that a build may read.
///
/// They need no `BlobAccess`: an exporter wrote the manifests, from layers that its build was allowed to use.
struct SavedImageBlobs: BlobProvider {
    private struct Sink: ByteSink {
        let piece: @Sendable ([UInt8]) async throws -> Void

        func write(_ bytes: [UInt8]) async throws { try await piece(bytes) }
    }

    let name: String
    /// The index or manifest that the reference names.
    let root: Descriptor
    let image: SavedImage
    let reader: any SavedBlobReader

    /// With an origin, an export keeps a layer's blob instead of packing the layer again.
    var layerAnnotations: [String: String] {
        [BlobOrigin.annotationPrefix + SavedImageSettings.builtInName: image.repository]
    }

    func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] {
        guard descriptor.size <= Int64(bytesMax) else {
            throw ImageError.malformed(name, descriptor.digest, "more than the \(bytesMax) bytes of a document")
        }
        return try await reader.document(descriptor, of: image)
    }

    func read(_ descriptor: Descriptor, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void) async throws {
        try await reader.write(descriptor, of: image, range: 0..<descriptor.size, to: Sink(piece: piece))
    }
}
