internal import ContentStore
internal import ImageSource
internal import Interfaces
package import OCI
package import Registry
internal import Synchronization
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
    private static let blobsLine: String = "pushing layers"
    /// The upload of a smaller blob is not worth a start before its image is complete.
    private static let earlyBytesMin: Int64 = 32 << 20

    /// The time for a blob up to this size, or for a manifest, is that of its round trips, so more of them are sent at once.
    private static let smallBytesMax: Int64 = 256 << 10
    private static let smallParallelMax: Int = 12

    /// Pushes blobs and configs, then manifests, then the root under its tag.
    ///
    /// A blob's progress has its digest as the id. `finished` is called when the registry has it.
    package func push(
        _ image: Upload, to name: Reference, isInsecure: Bool, byDigest: Bool,
        finished: @escaping @Sendable (Descriptor, Repository.UploadOutcome) -> Void = { _, _ in }
    ) async throws {
        try await pushing(to: name, isInsecure: isInsecure) { repository in
            try await uploadBlobs(of: image, except: [], to: repository, finished)
            try await putManifests(of: image, as: name, byDigest: byDigest, to: repository)
        }
    }

    /// Assembles and pushes an image; large layers are uploaded while the others are still compressed.
    func assembleAndPush(
        _ input: ExportInput, to name: Reference, isInsecure: Bool, byDigest: Bool
    ) async throws -> AssembledImage {
        let (ready, feed) = AsyncStream.makeStream(of: Descriptor.self)
        let early: Mutex<Set<Digest>> = Mutex([])
        async let uploads: Void = pushing(to: name, isInsecure: isInsecure) { try await upload(ready, to: $0) }
        let image: AssembledImage = try await assemble(input, kind: .image) { blob in
            guard blob.size >= Self.earlyBytesMin, early.withLock({ $0.insert(blob.digest).inserted }) else { return }
            feed.yield(blob)
        }
        feed.finish()
        try await pushing(to: name, isInsecure: isInsecure) {
            try await uploadBlobs(of: Upload(image), except: early.withLock(\.self), to: $0) { _, _ in }
        }
        try await uploads
        try await pushing(to: name, isInsecure: isInsecure) {
            try await putManifests(of: Upload(image), as: name, byDigest: byDigest, to: $0)
        }
        return image
    }

    private func upload(_ blobs: AsyncStream<Descriptor>, to repository: Repository) async throws {
        try await withThrowingTaskGroup(of: Void.self) { group in
            var count: Int = 0
            for await blob in blobs {
                count += 1
                if count > ImageLoader.parallelMax { try await group.next() }
                group.addTask { _ = try await upload(blob, origins: [], to: repository) }
            }
            for try await _ in group {}
        }
    }

    private func uploadBlobs(
        of image: Upload, except others: Set<Digest>, to repository: Repository,
        _ finished: @escaping @Sendable (Descriptor, Repository.UploadOutcome) -> Void
    ) async throws {
        progress(.started(Self.blobsLine))
        let blobs = image.blobs.filter { !ForeignLayer.isType($0.mediaType) && !others.contains($0.digest) }
        let small: [Descriptor] = blobs.filter { $0.size <= Self.smallBytesMax }
        let large: [Descriptor] = blobs.filter { $0.size > Self.smallBytesMax }
        _ = try await [(large, ImageLoader.parallelMax), (small, Self.smallParallelMax)].concurrentMap(limit: 2) {
            blobs, limit in
            try await blobs.concurrentMap(limit: limit) { blob in
                finished(blob, try await upload(blob, origins: image.origins[blob.digest] ?? [], to: repository))
            }
        }
    }

    private func putManifests(
        of image: Upload, as name: Reference, byDigest: Bool, to repository: Repository
    ) async throws {
        progress(.done(Self.blobsLine))
        let id = "pushing manifest for \(name)@\(image.root.digest)"
        progress(.started(id))
        let rootName: String = byDigest ? image.root.digest.description : name.tag ?? "latest"
        let manifests: [(Descriptor, String)] =
            image.manifests.map { ($0, $0.digest.description) } + [(image.root, rootName)]
        // Only the checks for existing manifests overlap: GitLab rejects an attestation that precedes its subject.
        let stored: [Promise<Void>] = manifests.map { _ in Promise() }
        _ = try await manifests.indices.concurrentMap(limit: Self.smallParallelMax) { index in
            let previous: @Sendable () async throws -> Void = { if index > 0 { try await stored[index - 1].value } }
            let (manifest, name): (Descriptor, String) = manifests[index]
            try await repository.putManifest(
                content.read(manifest.digest), mediaType: manifest.mediaType, as: name, after: previous)
            try await previous()
            stored[index].fulfil(())
        }
        progress(.done(id))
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
}
