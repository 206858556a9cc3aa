internal import ContentStore
internal import ImageSource
internal import Interfaces
internal import OCI
internal import Registry
internal import Tasks

/// The `image` exporter: assembles an image, and pushes it if `push` is set.
struct ContainerImageExporter: Exporter {
    let type = ExporterType.image
    let stepName = "exporting to image"
    /// `unpack`, `store` and `name-canonical` need an image store.
    ///
    /// They have no effect, as with buildkitd's OCI worker (BuildKit v0.33).
    let attributes = ImageWriter.attributes.union([
        "push", "push-by-digest", "registry.insecure", "unpack", "store", "name-canonical",
    ])
    let makesImage = true

    func destination(_ attributes: [String: String]) -> ExportDestination { .registry }

    /// Other machines cannot reach a registry on the coordinator's loopback interface.
    func canRunAtHolder(_ input: ExportInput, sharesLoopback: Bool) throws -> Bool {
        guard try input.flag("push", default: false) else { return true }
        return try !input.names().contains { RegistryClient.isLoopback($0.host) } || sharesLoopback
    }

    func export(_ input: ExportInput, in context: ExportContext) async throws -> [String: String] {
        try await context.host.packing(input.chains, context.progress) {
            try await context.imageWriter().exportImage(input)
        }
    }
}

extension ImageWriter {
    /// Assembles the image, pushes it if `push` is set, and returns the exporter response.
    func exportImage(_ input: ExportInput) async throws -> [String: String] {
        let image = try await assemble(input, kind: .image)
        if try input.flag("push", default: false) {
            guard !image.names.isEmpty else {
                throw ExportError.result(
                    "cannot push an image without a name; add name=REGISTRY/REPOSITORY:TAG to the output")
            }
            let isInsecure = try input.flag("registry.insecure", default: false)
            let byDigest = try input.flag("push-by-digest", default: false)
            for name in image.names { try await push(image, to: name, isInsecure: isInsecure, byDigest: byDigest) }
        }
        return image.response.merging(input.responseMetadata) { own, _ in own }
    }

    /// Pushes blobs and configs, then manifests, then the root under its tag.
    func push(_ image: AssembledImage, to name: Reference, isInsecure: Bool, byDigest: Bool) async throws {
        let repository = registry.repository(of: name, credentials: credentials, isInsecure: isInsecure) {
            [progress] text, isOver in progress(ProgressStatus(text, action: "waiting", isDone: isOver))
        }
        do {
            progress(.started("pushing layers"))
            let origins = image.origins
            let blobs = image.blobs.filter { $0.kind == "layer" || $0.kind == "config" }.map(\.descriptor)
                .filter { !ForeignLayer.isType($0.mediaType) }
            _ = try await blobs.concurrentMap(limit: ImageLoader.parallelMax) { blob in
                try await upload(blob, origins: origins[blob.digest] ?? [], to: repository)
            }
            progress(.done("pushing layers"))
            let id = "pushing manifest for \(name)@\(image.root.digest)"
            progress(.started(id))
            if image.isIndex {
                for manifest in image.manifests {
                    try await put(manifest, as: manifest.digest.description, to: repository)
                }
            }
            try await put(
                image.root, as: byDigest ? image.root.digest.description : name.tag ?? "latest", to: repository)
            progress(.done(id))
        } catch let error as RegistryError {
            throw ExportError.push(name.description, error.description)
        }
    }

    private func upload(_ blob: Descriptor, origins: [BlobOrigin], to repository: Repository) async throws {
        let sources = origins.filter { $0.host == repository.reference.host }.map(\.repository)
        let report = progress
        try await repository.upload(blob, mountSources: sources) {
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
