internal import Archive
internal import ContentStore
internal import GoFormats
internal import ImageSource
internal import Interfaces
internal import OCI
internal import Tasks

/// The `oci` and `docker` exporters: send an image to the client as an OCI layout.
struct OCIExporter: Exporter {
    /// The limit for the client's answers about the layers in its Docker engine.
    private static let dockerTimeout = Duration.seconds(15)
    /// The number of such questions at a time; each occupies a thread of the client.
    private static let dockerQueriesMax = 16

    let type: ExporterType
    /// Only the client reads `context`, the Docker context to load into, and `prefer-image-digest`, which buildx adds.
    let attributes = ImageWriter.attributes.union(["tar", "context", "prefer-image-digest"])
    let makesImage = true

    var stepName: String { "exporting to \(type) image format" }

    func destination(_ attributes: [String: String]) -> ExportDestination {
        attributes["tar"].flatMap(GoBool.parse) == false ? .contentStore : .file
    }

    func export(_ input: ExportInput, in context: ExportContext) async throws -> [String: String] {
        let client = try context.client()
        let writer = context.imageWriter()
        var sizes: [String: String] = [:]
        let isArchive = try input.flag("tar", default: true)

        func assemble(askingDocker: Bool) async throws -> (image: AssembledImage, omitted: Set<Digest>) {
            let (made, response) = try await context.host.packing(input.chains, context.progress) {
                try await DeltaExport.running(input, in: context, kind: type, with: writer) { writer in
                    let image = try await writer.assemble(input, kind: type)
                    let omitted =
                        askingDocker ? await Self.layersInDocker(of: image, client, exporter: context.index) : []
                    try await writer.requireAll(image, omitting: omitted)
                    return (image, omitted)
                }
            }
            sizes = response
            return made
        }

        func send(_ image: AssembledImage, omitting omitted: Set<Digest>) async throws {
            guard isArchive else { return try await writer.exportContent(image, to: client.contentStore("export")) }
            try await client.sendFile(exporter: context.index, metadata: image.response) { sink in
                try await writer.exportArchive(image, kind: type, omitting: omitted, to: sink)
            }
        }

        var (image, omitted) = try await assemble(askingDocker: isArchive)
        if !omitted.isEmpty { context.progress(.done("skipping layers that Docker has: \(omitted.count)")) }
        do { try await send(image, omitting: omitted) } catch {
            guard !omitted.isEmpty, !Task.isCancelled else { throw error }
            // An image may have been removed from the engine since the client answered.
            context.progress(.done("Docker did not load the image; sending all layers"))
            (image, omitted) = try await assemble(askingDocker: false)
            try await send(image, omitting: omitted)
        }
        return image.response.merging(input.responseMetadata) { own, _ in own }.merging(sizes) { own, _ in own }
    }

    /// Returns the blobs that the client's Docker engine does not need; none if the client does not answer.
    private static func layersInDocker(
        of image: AssembledImage, _ client: any ClientSession, exporter index: Int
    ) async -> Set<Digest> {
        guard client.serves("/containerd.services.content.v1.Content/Info") else { return [] }
        let blobs = client.contentStore(DockerEngineStore.blobs.id(exporter: index))
        let chains = client.contentStore(DockerEngineStore.chains.id(exporter: index))
        let layers = image.parts.flatMap { zip($0.layers.map(\.digest), Digest.chainIDs($0.diffIDs)) }
        let present = try? await withTimeout(dockerTimeout) {
            try await layers.concurrentMap(limit: dockerQueriesMax) { (blob, chain) async throws -> Bool in
                if try await blobs.size(of: blob) != nil { return true }
                return try await chains.size(of: chain) != nil
            }
        }
        guard let present else { return [] }
        // A blob that occurs twice in the image is needed if one occurrence is missing.
        return Set(layers.map(\.0)).subtracting(zip(layers, present).filter { !$0.1 }.map(\.0.0))
    }
}

extension ImageWriter {
    /// Writes the image as a tar archive in OCI layout; `.docker` adds the `manifest.json` that `docker load` reads.
    func exportArchive(
        _ image: AssembledImage, kind: ExporterType, omitting omitted: Set<Digest> = [], to sink: any ByteSink
    ) async throws {
        try await requireAll(image, omitting: omitted)
        progress(.started("sending tarball"))
        for path in ["blobs/", "blobs/sha256/"] { try await sink.write(Self.header(path, .directory, mode: 0o755)) }
        for blob in image.blobs.map(\.descriptor).sorted(by: { $0.digest < $1.digest })
        where !omitted.contains(blob.digest) {
            try await send(blob, to: sink)
        }
        try await Self.file("index.json", image.layoutIndex.compact, to: sink)
        if kind == .docker { try await Self.file("manifest.json", Self.dockerManifest(image).compact, to: sink) }
        try await Self.file("oci-layout", Array(#"{"imageLayoutVersion":"1.0.0"}"#.utf8), to: sink)
        try await sink.write(TarWriter.endMark)
        progress(.done("sending tarball"))
    }

    /// Writes all blobs to the client's content store (`tar=false`).
    ///
    /// The client builds the layout from the descriptor in the response.
    func exportContent(_ image: AssembledImage, to store: any SessionContentStore) async throws {
        try await requireAll(image)
        for (blob, kind) in image.blobs {
            let reader = try content.reader(of: blob.digest)
            let name = (kind == "index" ? "manifest" : kind) + "-" + blob.digest.description
            try await store.write(blob.digest, size: blob.size, name: name) { sink in
                try await reader.forEachPiece { try await sink.write($0) }
            }
        }
    }

    /// Verifies the image's blobs and fetches those that are missing or damaged, before anything is sent to the client.
    ///
    /// - Throws: `ExportError.missingBlob` if no peer or registry has a blob; `assemble` then packs its layer again.
    func requireAll(_ image: AssembledImage, omitting omitted: Set<Digest> = []) async throws {
        let origins = image.origins
        let blobs = image.blobs.map(\.descriptor).filter { !omitted.contains($0.digest) }
        _ = try await blobs.concurrentMap(limit: ImageLoader.parallelMax) { blob in
            try await require(blob, origins: origins[blob.digest] ?? [])
        }
    }

    private func send(_ blob: Descriptor, to sink: any ByteSink) async throws {
        let reader = try content.reader(of: blob.digest)
        try await sink.write(Self.header("blobs/sha256/\(blob.digest.hex)", .file, mode: 0o444, size: reader.size))
        try await reader.forEachPiece { try await sink.write($0) }
        let padding = TarWriter.padding(reader.size)
        if !padding.isEmpty { try await sink.write(padding) }
    }

    private static func file(_ path: String, _ bytes: [UInt8], to sink: any ByteSink) async throws {
        let size = Int64(bytes.count)
        try await sink.write(header(path, .file, mode: 0o444, size: size) + bytes + TarWriter.padding(size))
    }

    private static func header(_ path: String, _ kind: TarEntry.Kind, mode: UInt16, size: Int64 = 0) -> [UInt8] {
        var entry = TarEntry(name: Array(path.utf8), kind: kind)
        entry.mode = mode
        entry.size = size
        return TarWriter.header(entry)
    }

    private static func dockerManifest(_ image: AssembledImage) -> JSONValue {
        image.parts.map { part in
            JSONValue([
                "Config": "blobs/sha256/" + part.config.digest.hex,
                "RepoTags": image.names.isEmpty ? JSONValue.null : image.names.map(\.familiar).json,
                "Layers": part.layers.map { "blobs/sha256/" + $0.digest.hex },
            ])
        }.json
    }
}
