internal import ClusterModel
internal import FoundationEssentials
internal import GRPCCore
internal import GoFormats
internal import ImageDiff
internal import Interfaces
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Tasks
internal import Transfer

/// Answers `peerbuild diff` and `waste` from the manifests of layers, so that no layer moves.
struct ImageQuery: Sendable {
    private struct Image: Sendable {
        /// Nil for an image that only the client can read.
        var build: RecordedBuilds.Build?
        var layers: [Peerbuild_V1_RecordedLayer]
        var steps: [String]
        var configuration: (text: [UInt8], decoded: ImageConfig)?

        /// Nil unless the archive of each layer is known; a delta export has other layers than its steps.
        var diffIDs: [Digest]? {
            let all: [Digest]? = configuration?.decoded.rootfs.diffIDs
            return all?.count == layers.count && build?.record.exportsDelta != true ? all : nil
        }

        /// The time to which the export has clamped the files of steps.
        var epoch: Int64? {
            let text: String? = build?.record.exporters.lazy.compactMap { $0.attrs["rewrite-timestamp"] }.first
            guard let text, text.isEmpty || GoBool.parse(text) == true else { return nil }
            return configuration?.decoded.created.flatMap(Timestamp.init(rfc3339:))?.seconds
        }

        func hasLayer(_ index: Int, of other: Image) -> Bool {
            if let diffIDs, let others = other.diffIDs { return diffIDs[index] == others[index] }
            return !layers[index].id.isEmpty && layers[index].id == other.layers[index].id
        }
    }

    private static let timeout: Duration = .seconds(30)
    private static let layersMax: Int = 512
    private static let registryTimeout: Duration = .seconds(5)

    let builds: RecordedBuilds

    /// Compares two images, or names the layers that neither the cluster nor `listed` has, with the reason as a note.
    func diff(
        _ request: Peerbuild_V1_DiffRequest, listed: [Digest: LayerFiles] = [:]
    ) async throws -> Peerbuild_V1_DiffResponse {
        let first: Image = try await image(request.first, request.firstConfiguration, platform: request.platform)
        let second: Image = try await image(request.second, request.secondConfiguration, platform: request.platform)
        let isMixed: Bool = first.build == nil || second.build == nil
        let common: Int =
            isMixed
            ? 0 : (0..<min(first.layers.count, second.layers.count)).prefix { first.hasLayer($0, of: second) }.count
        var lower: [LayerFiles?] = await files(of: first)
        var upper: [LayerFiles?] = lower.prefix(common) + (await files(of: second, from: common))
        var known: [Digest: LayerFiles] = listed
        for (image, layers) in [(first, lower), (second, upper)] {
            for case (let diffID, let files?) in zip(image.diffIDs ?? [], layers) { known[diffID] = files }
        }
        for (index, diffID) in (first.diffIDs ?? []).enumerated() { lower[index] = known[diffID] }
        for (index, diffID) in (second.diffIDs ?? []).enumerated() { upper[index] = known[diffID] }
        let skipped: Int = lower.prefix(common).lastIndex { $0 == nil }.map { $0 + 1 } ?? 0
        var response: Peerbuild_V1_DiffResponse = .init()
        for (image, layers) in [(first, lower), (second, upper)] {
            for index in skipped..<layers.count where layers[index] == nil {
                guard let diffIDs = image.diffIDs else { throw Self.lacking(image, at: index) }
                response.lackingLayers.append(diffIDs[index].description)
                if image.build != nil { response.notes = [Self.lacking(image, at: index).message] }
            }
        }
        guard response.lackingLayers.isEmpty else { return response }
        async let before: ImageFiles = tree(lower, of: first, skipping: skipped)
        let trees: (ImageFiles, ImageFiles) = try await (tree(upper, of: second, skipping: skipped), before)
        response = try await Computation.run {
            Peerbuild_V1_DiffResponse(FileChanges(from: trees.1, to: trees.0, below: request.path))
        }
        response.first = request.first
        response.second = request.second
        if skipped > 0 {
            response.notes.append(
                Self.note(skipping: skipped) + ", so a file that replaces one of them counts as added")
        }
        if let old = first.configuration, let new = second.configuration {
            response.setSettings(from: old.text, to: new.text)
        } else {
            response.notes.append("no live node has the configurations of both images")
        }
        return response
    }

    func waste(_ request: Peerbuild_V1_WasteRequest) async throws -> Peerbuild_V1_WasteResponse {
        let image: Image = try await image(of: request.ref, platform: request.platform)
        guard image.build?.record.exportsDelta != true else {
            throw RPCError(
                code: .failedPrecondition,
                message: "a delta export keeps layers of earlier builds; read the image with `peerbuild waste --pull`")
        }
        let layers: [LayerFiles?] = await files(of: image)
        let skipped: Int = min(layers.prefix { $0 == nil }.count, max(0, layers.count - 1))
        let tree: ImageFiles = try await tree(layers, of: image, skipping: skipped)
        var response: Peerbuild_V1_WasteResponse = try await Computation.run {
            Peerbuild_V1_WasteResponse(ImageWaste(tree))
        }
        response.ref = request.ref
        if skipped > 0 { response.notes.append(Self.note(skipping: skipped)) }
        return response
    }

    private static func note(skipping count: Int) -> String {
        "the files of the lowest \(count == 1 ? "layer" : "\(count) layers") are left out, because they are private or "
            + "only in a registry (--pull reads them)"
    }

    private static func lacking(_ image: Image, at index: Int) -> RPCError {
        RPCError(
            code: .failedPrecondition,
            message:
                "the layer of \(image.steps[index].prefix(200)) in build \(image.build?.entry.reference ?? "") is private or on no "
                + "live node; name the image in its registry, or build it again")
    }

    /// The files of a private image are left out, because seeing a build is no login at its registries.
    private func files(of image: Image, from first: Int = 0) async -> [LayerFiles?] {
        var layers: [Peerbuild_V1_RecordedLayer] = Array(image.layers.dropFirst(first))
        guard let scope = image.build?.entry.scope else { return layers.map { _ in nil } }
        for name in Set(layers.filter { !$0.id.isEmpty }.flatMap(\.images)) {
            let isPublic: Bool? = try? await withTimeout(Self.registryTimeout) {
                await builds.backend.isPublic(try Reference(parsing: name), in: scope)
            }
            for index in layers.indices where layers[index].images.contains(name) && isPublic != true {
                layers[index].id = .init()
            }
        }
        return await builds.manifests(of: layers, within: Self.timeout) { [epoch = image.epoch] manifest, layer in
            guard layer.images.isEmpty else { return LayerFiles(manifest.entries) }
            return LayerFiles(manifest.entries.lazy.map { $0.archived(latest: epoch, allAttributes: false) })
        }
    }

    private func tree(_ layers: [LayerFiles?], of image: Image, skipping skipped: Int) async throws -> ImageFiles {
        if let index = layers.dropFirst(skipped).firstIndex(where: { $0 == nil }) {
            throw Self.lacking(image, at: index)
        }
        // A configuration can name one listed layer many times.
        guard layers.reduce(0, { $0 + ($1?.files.count ?? 0) }) <= LayerManifest.entriesMax else {
            throw RPCError(
                code: .failedPrecondition,
                message: "a node compares at most \(LayerManifest.entriesMax) files; push the image, and add --pull")
        }
        return try await Computation.run {
            ImageFiles(layers.dropFirst(skipped).compactMap(\.self), steps: Array(image.steps.dropFirst(skipped)))
        }
    }

    private func image(of reference: String, platform: String) async throws -> Image {
        guard let (entry, record) = await builds.history.record(of: reference) else {
            guard await builds.history.summary(of: reference) == nil else {
                throw RPCError(
                    code: .failedPrecondition,
                    message: "the record of build \(reference) has expired; name the image in its registry")
            }
            throw BuildError(
                "no live node has a record of build \(reference.prefix(100)); `peerbuild history ls` lists the builds")
        }
        let build: RecordedBuilds.Build = RecordedBuilds.Build(entry: entry, record: record)
        guard let report = await builds.report(of: build), !report.images.isEmpty else {
            throw RPCError(
                code: .failedPrecondition,
                message:
                    "build \(reference) has recorded no image; name a finished build with --push, --load, --save or "
                    + "an image archive as its output")
        }
        let wanted: Platform? = platform.isEmpty ? nil : Platform(platform)
        let found: Peerbuild_V1_RecordedImage? =
            platform.isEmpty && report.images.count == 1
            ? report.images[0] : report.images.first { $0.platform == (platform.isEmpty ? .host : wanted)?.description }
        guard let found else {
            let names: String = report.images.map(\.platform).joined(separator: ", ")
            throw BuildError("build \(reference) has images only for \(names); choose one of those with --platform")
        }
        let names: [String: String] = Dictionary(report.vertices.map { ($0.digest, $0.name) }) { first, _ in first }
        let stored: StoredImage? = await RecordedDocuments.image(
            of: record, platform: found.platform, blobs: entry.blobs, in: builds.history)
        return Image(
            build: build, layers: found.layers,
            steps: found.layers.enumerated().map { names[$1.vertex] ?? "layer \($0 + 1)" },
            configuration: stored.map { ($0.configurationText, $0.configuration) })
    }

    private func image(_ name: String, _ configuration: Data, platform: String) async throws -> Image {
        guard !configuration.isEmpty else { return try await image(of: name, platform: platform) }
        guard let decoded = try? JSONDecoder().decode(ImageConfig.self, from: configuration),
            decoded.rootfs.diffIDs.count <= Self.layersMax
        else {
            throw RPCError(
                code: .failedPrecondition,
                message: "the configuration of \(name.prefix(200)) is invalid, or has over \(Self.layersMax) layers")
        }
        return Image(
            layers: decoded.rootfs.diffIDs.map { _ in .init() }, steps: ImageDifference.steps(of: decoded),
            configuration: (Array(configuration), decoded))
    }
}
