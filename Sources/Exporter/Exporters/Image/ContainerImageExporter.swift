internal import ClusterModel
internal import ContentStore
internal import Foundation
internal import ImageSource
internal import Interfaces
internal import OCI
internal import Registry
internal import Tasks

/// The `image` exporter: assembles an image, pushes it if `push` is set, and saves it if `save` is set.
///
/// A push to one of the cluster's own hosts is a save.
struct ContainerImageExporter: Exporter {
    let type = ExporterType.image
    let stepName = "exporting to image"
    /// `unpack`, `store` and `name-canonical` need an image store.
    ///
    /// They have no effect, as with buildkitd's OCI worker (BuildKit v0.33).
    let attributes = ImageWriter.attributes.union([
        "push", "save", "push-by-digest", "registry.insecure", "unpack", "store", "name-canonical",
    ])
    let makesImage = true

    func destination(_ attributes: [String: String]) -> ExportDestination { .registry }

    /// Other machines cannot reach a registry on the coordinator's loopback interface.
    func canRunAtHolder(_ input: ExportInput, sharesLoopback: Bool) throws -> Bool {
        try !ImageDestinations(input).pushed.contains { RegistryClient.isLoopback($0.host) } || sharesLoopback
    }

    func export(_ input: ExportInput, in context: ExportContext) async throws -> [String: String] {
        try await context.host.packing(input.chains, context.progress) {
            let (response, sizes) = try await DeltaExport.running(
                input, in: context, kind: type, with: context.imageWriter()
            ) { writer in
                try await writer.exportImage(input) {
                    try await writer.save(
                        $0, to: writer.delta?.restricting($1) ?? $1, for: context.build, context.host.savedImages)
                }
            }
            return response.merging(sizes) { own, _ in own }
        }
    }
}

extension ImageWriter {
    /// Assembles the image, pushes and saves it as requested, and returns the exporter response.
    ///
    /// The response has the references of saved images without a host; the coordinator adds its own.
    func exportImage(
        _ input: ExportInput, save: (AssembledImage, ImageDestinations) async throws -> Void = { _, _ in }
    ) async throws -> [String: String] {
        let destinations = try ImageDestinations(input)
        let isInsecure = try input.flag("registry.insecure", default: false)
        let image: AssembledImage =
            if let name = destinations.pushed.first {
                try await assembleAndPush(input, to: name, isInsecure: isInsecure, byDigest: destinations.isByDigest)
            } else {
                try await assemble(input, kind: .image)
            }
        for name in destinations.pushed.dropFirst() {
            try await push(
                Upload(image), to: name, isInsecure: isInsecure, byDigest: destinations.isByDigest)
        }
        var response = image.response.merging(input.responseMetadata) { own, _ in own }
        guard destinations.saves else { return response }
        try await save(image, destinations)
        response[ImageDestinations.responseKey] =
            destinations.saved.map { "\($0)@\(image.root.digest)" }.joined(separator: ",")
        return response
    }

    /// Completes the image's blobs on this node, and saves it under each name.
    fileprivate func save(
        _ image: AssembledImage, to destinations: ImageDestinations, for build: BuildIdentity,
        _ client: SavedImageClient
    ) async throws {
        progress(.started("saving image"))
        // Builds trust the diff ids of a saved image, and a frontend can write a second `rootfs` with an escaped name.
        for part in image.parts {
            let config = try? JSONDecoder().decode(ImageConfig.self, from: Data(content.read(part.config.digest)))
            guard config?.rootfs.diffIDs ?? part.diffIDs == part.diffIDs else {
                throw ExportError.config("it names other layers than those of the image; remove its second `rootfs`")
            }
        }
        let origins = image.origins
        let blobs = image.blobs.map(\.descriptor).map {
            Descriptor(mediaType: $0.mediaType, digest: $0.digest, size: $0.size)
        }
        // Stored blobs are not hashed again, which would cost seconds per gigabyte: their readers verify them.
        _ = try await blobs.filter { !content.contains($0.digest) }.concurrentMap(limit: ImageLoader.parallelMax) {
            try await require($0, origins: origins[$0.digest] ?? [])
        }
        // The quota counts these sizes, and those of base layers come from a manifest that the client may have written.
        if let wrong = blobs.first(where: { (try? content.size(of: $0.digest)) ?? $0.size != $0.size }) {
            throw ExportError.result(
                "cannot save the image: its base image states a wrong size for \(wrong.digest); repair that image")
        }
        let root = Descriptor(mediaType: image.root.mediaType, digest: image.root.digest, size: image.root.size)
        let images = destinations.saved.map {
            var image = SavedImage(
                scope: build.scope, repository: $0.repository, tag: $0.tag, root: root, blobs: blobs,
                build: build.id.rawValue, isSecret: destinations.saving.isSecret, created: 0, expires: 0)
            image.client = build.client
            image.origins = destinations.saving.origins
            image.privateImages = destinations.saving.privateImages
            return image
        }
        let warnings: [String] = try await client.save(images) { [credentials] in
            try await credentials.confirmPresence()
        }
        for warning in warnings { progress(.warning(warning)) }
        progress(.done("saving image"))
    }
}
