internal import ContentStore
internal import ImageSource
internal import Interfaces
package import OCI
package import Registry
internal import Tasks

/// Pushes of built and saved images.
extension ImageWriter {
    /// The parts of an image, whose manifests and root are in the content store.
    package struct Upload: Sendable {
        /// Layers and configs; a missing one is fetched if the registry lacks it too.
        let blobs: [Descriptor]
        /// The manifests that the root lists, if it is an index.
        let manifests: [Descriptor]
        let root: Descriptor
        /// The repositories from which each blob can be mounted or pulled.
        fileprivate var origins: [Digest: [BlobOrigin]] = [:]

        package init(blobs: [Descriptor], manifests: [Descriptor], root: Descriptor) {
            self.blobs = blobs
            self.manifests = manifests
            self.root = root
        }

        init(_ image: AssembledImage) {
            self.init(
                blobs: image.blobs.filter { $0.kind == "layer" || $0.kind == "config" }.map(\.descriptor),
                manifests: image.isIndex ? image.manifests : [], root: image.root)
            origins = image.origins
        }
    }

    /// The action of a progress line that says why a push waits for its registry.
    package static let waitingAction = "waiting"
    /// A smaller blob is not worth the second request that asks whether the registry has it.
    private static let earlyBytesMin: Int64 = 32 << 20

    /// Pushes blobs and configs, then manifests, then the root under its tag.
    ///
    /// A blob's progress has its digest as the id. `finished` is called when the registry has it.
    package func push(
        _ image: Upload, to name: Reference, isInsecure: Bool, byDigest: Bool,
        finished: @escaping @Sendable (Descriptor, Repository.UploadOutcome) -> Void = { _, _ in }
    ) async throws {
        try await pushing(to: name, isInsecure: isInsecure) { repository in
            progress(.started("pushing layers"))
            let blobs = image.blobs.filter { !ForeignLayer.isType($0.mediaType) }
            _ = try await blobs.concurrentMap(limit: ImageLoader.parallelMax) { blob in
                finished(blob, try await upload(blob, origins: image.origins[blob.digest] ?? [], to: repository))
            }
            progress(.done("pushing layers"))
            let id = "pushing manifest for \(name)@\(image.root.digest)"
            progress(.started(id))
            for manifest in image.manifests { try await put(manifest, as: manifest.digest.description, to: repository) }
            try await put(
                image.root, as: byDigest ? image.root.digest.description : name.tag ?? "latest", to: repository)
            progress(.done(id))
        }
    }

    /// Uploads a large blob ahead of its image, so that the upload overlaps the compression of other layers.
    func pushEarly(_ blob: Descriptor, to name: Reference, isInsecure: Bool) async throws {
        guard blob.size >= Self.earlyBytesMin else { return }
        try await pushing(to: name, isInsecure: isInsecure) { _ = try await upload(blob, origins: [], to: $0) }
    }

    private func pushing(to name: Reference, isInsecure: Bool, _ body: (Repository) async throws -> Void) async throws {
        let repository = registry.repository(of: name, credentials: credentials, isInsecure: isInsecure) {
            [progress] text, isOver in progress(ProgressStatus(text, action: Self.waitingAction, isDone: isOver))
        }
        do { try await body(repository) } catch let error as RegistryError {
            throw ExportError.push(name.description, error.description)
        }
    }

    private func upload(
        _ blob: Descriptor, origins: [BlobOrigin], to repository: Repository
    ) async throws -> Repository.UploadOutcome {
        let sources = origins.filter { $0.host == repository.reference.host }.map(\.repository)
        let report = progress
        return try await repository.upload(blob, mountSources: sources) {
            report(ProgressStatus(blob.digest.description, current: $0, total: blob.size, isDone: $0 == blob.size))
        } from: {
            try await require(blob, origins: origins)
            return try storedSource(of: blob.digest)
        }
    }

    private func put(_ manifest: Descriptor, as name: String, to repository: Repository) async throws {
        let bytes = try content.read(manifest.digest)
        try await repository.putManifest(bytes, mediaType: manifest.mediaType, as: name)
    }
}
