internal import Archive
internal import ContentStore
internal import GoFormats
internal import ImageSource
internal import Interfaces
internal import OCI
internal import Tasks

/// The `oci` and `docker` exporters: send an image to the client as an OCI layout.
struct OCIExporter: Exporter {
    let type: ExporterType
    /// `context` names the Docker context to load into; only the client reads it.
    let attributes = ImageWriter.attributes.union(["tar", "context"])
    let makesImage = true

    var stepName: String { "exporting to \(type) image format" }

    func destination(_ attributes: [String: String]) -> ExportDestination {
        attributes["tar"].flatMap(GoBool.parse) == false ? .contentStore : .file
    }

    func export(_ input: ExportInput, in context: ExportContext) async throws -> [String: String] {
        let writer = context.imageWriter()
        let image = try await context.host.packing(input.chains, context.progress) {
            let image = try await writer.assemble(input, kind: type)
            try await writer.requireAll(image)
            return image
        }
        let client = try context.client()
        if try input.flag("tar", default: true) {
            try await client.sendFile(exporter: context.index, metadata: image.response) { sink in
                try await writer.exportArchive(image, kind: type, to: sink)
            }
        } else {
            try await writer.exportContent(image, to: client.contentStore("export"))
        }
        return image.response.merging(input.responseMetadata) { own, _ in own }
    }
}

extension ImageWriter {
    /// Writes the image as a tar archive in OCI layout; `.docker` adds the `manifest.json` that `docker load` reads.
    func exportArchive(
        _ image: AssembledImage, kind: ExporterType, to sink: any ByteSink
    ) async throws {
        try await requireAll(image)
        progress(.started("sending tarball"))
        try await Self.directory("blobs/", to: sink)
        try await Self.directory("blobs/sha256/", to: sink)
        for blob in image.blobs.map(\.descriptor).sorted(by: { $0.digest < $1.digest }) {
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
    func requireAll(_ image: AssembledImage) async throws {
        let origins = image.origins
        _ = try await image.blobs.map(\.descriptor).concurrentMap(limit: ImageLoader.parallelMax) { blob in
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

    private static func directory(_ path: String, to sink: any ByteSink) async throws {
        try await sink.write(header(path, .directory, mode: 0o755))
    }

    private static func file(_ path: String, _ bytes: [UInt8], to sink: any ByteSink) async throws {
        let size = Int64(bytes.count)
        try await sink.write(header(path, .file, mode: 0o444, size: size) + bytes + TarWriter.padding(size))
    }

    private static func header(_ path: String, _ kind: TarEntry.Kind, mode: UInt16, size: Int64 = 0) -> [UInt8] {
        var entry = TarEntry(name: Array(path.utf8), kind: kind)
        (entry.mode, entry.size) = (mode, size)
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
