internal import ClusterModel
internal import GoFormats
internal import ImageSource
internal import Interfaces
internal import OCI
internal import Registry
internal import Synchronization
internal import Transfer

/// One run of an image exporter with the attribute `delta`, which appends to the layers of a previous image.
final class DeltaExport: Sendable {
    /// Why the export is the ordinary one.
    struct Obstacle: Error, CustomStringConvertible {
        let description: String

        init(_ description: String) { self.description = description }
    }

    /// What the platforms' images have used and made.
    struct Outcome {
        var reusedBytes: Int64 = 0
        var newBytes: Int64 = 0
        var hiddenBytes: Int64 = 0
        var keepsLayers = false
        var lists: [(layer: ImageWriter.Blob, files: LayerManifest)] = []
        var savedImages: [SavedImage] = []
        var usesRegistryLayers = false
    }

    static let attribute = "delta"

    let input: ExportInput
    let context: ExportContext
    /// The names that the `image` exporter writes; nil for an archive.
    let destinations: ImageDestinations?
    /// The previous image; nil for the first of the destinations that exists.
    let named: Reference?
    /// The failure of an earlier run that kept layers.
    let obstacle: Obstacle?
    let outcome = Mutex(Outcome())

    /// Returns nil if the export has no such attribute, or it is false.
    private init?(_ input: ExportInput, _ context: ExportContext, kind: ExporterType, obstacle: Obstacle?) throws {
        guard input.isDelta, let text = input.attributes[Self.attribute] else { return nil }
        // A word such as `no` or `latest` is no image at Docker Hub, and an empty value may be an unset variable.
        named = text.contains("/") ? try? Reference(parsing: text) : nil
        guard named != nil || GoBool.parse(text) != nil else {
            throw ExportError.attribute(Self.attribute, text, "use true, false or a name such as REGISTRY/NAME:TAG")
        }
        destinations = kind == .image ? try ImageDestinations(input) : nil
        self.input = input
        self.context = context
        self.obstacle = obstacle
    }

    /// Runs an export, and again without the previous image if it fails with layers of that, which may be gone.
    ///
    /// - Returns: the value of `export`, and entries for the exporter response.
    static func running<Value>(
        _ input: ExportInput, in context: ExportContext, kind: ExporterType, with writer: ImageWriter,
        _ export: (ImageWriter) async throws -> Value
    ) async throws -> (value: Value, response: [String: String]) {
        var (writer, obstacle) = (writer, Obstacle?.none)
        while true {
            writer.delta = try DeltaExport(input, context, kind: kind, obstacle: obstacle)
            do {
                return (try await export(writer), await writer.delta?.finish() ?? [:])
            } catch  where writer.delta?.outcome.withLock(\.keepsLayers) == true && !(error is LazyLayerError) {
                try Task.checkCancellation()
                obstacle = Obstacle("the export with the previous image's layers has failed: \(error)")
            }
        }
    }

    /// Remembers the files of the exported layers, and reports their sizes.
    private func finish() async -> [String: String] {
        let outcome = outcome.withLock { $0 }
        let repositories =
            (destinations?.pushed ?? []).map(\.name)
            + (destinations?.saved ?? []).map { Self.reference(saved: $0).name }
        for repository in Set(repositories) {
            for (layer, files) in outcome.lists {
                let name = Self.name(of: layer.descriptor, layer.diffID, in: repository)
                await context.host.fileLists?.store(files, as: name, in: context.build.scope)
            }
        }
        let sizes = [("reused", outcome.reusedBytes), ("new", outcome.newBytes), ("hidden", outcome.hiddenBytes)]
        report(sizes.map { "\(ByteSize.format($1)) \($0)" }.joined(separator: ", "))
        return Dictionary(uniqueKeysWithValues: sizes.map { ("peerbuild.delta.\($0)-bytes", "\($1)") })
    }

    func report(_ text: String) { context.progress(.done("delta: " + text)) }

    func warn(_ text: String) { context.progress(.warning("delta: " + text)) }

    /// Returns the name of a layer's file list.
    ///
    /// It has the repository, so a client finds only the lists of blobs that it could download.
    static func name(of blob: Descriptor, _ diffID: Digest, in repository: String) -> String {
        "\(repository) \(blob.digest) \(blob.size) \(diffID) \(blob.mediaType.suffix(4))"
    }

    static func reference(saved name: ImageDestinations.SavedName) -> Reference {
        Reference(host: SavedImageSettings.builtInName, repository: name.repository, tag: name.tag ?? "latest")
    }

    /// Adds the restrictions of the previous images to those of a saved image, which has their hidden files.
    func restricting(_ destinations: ImageDestinations) throws -> ImageDestinations {
        var (destinations, outcome) = (destinations, outcome.withLock { $0 })
        // Nothing tells what a registry's image was made from.
        if outcome.usesRegistryLayers { destinations.saving.isSecret = true }
        while let image = outcome.savedImages.popLast() {
            let known = destinations.saving
            destinations.saving.isSecret = known.isSecret || image.isSecret
            destinations.saving.privateImages += image.privateImages.filter { !known.privateImages.contains($0) }
            destinations.saving.origins = try context.host.origins(merging: [known.origins, image.origins])
        }
        return destinations
    }
}
