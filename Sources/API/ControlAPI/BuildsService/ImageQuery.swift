internal import ClusterModel
internal import FoundationEssentials
internal import GRPCCore
internal import ImageDiff
internal import Interfaces
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Tasks

/// Answers `peerbuild diff` and `waste` from the manifests of layers, so that no layer moves.
struct ImageQuery: Sendable {
    private struct Image: Sendable {
        let build: RecordedBuilds.Build
        let platform: String
        let layers: [Peerbuild_V1_RecordedLayer]
        let steps: [String]
    }

    private static let timeout: Duration = .seconds(30)

    private static let registryTimeout: Duration = .seconds(5)

    let builds: RecordedBuilds

    func diff(_ request: Peerbuild_V1_DiffRequest) async throws -> Peerbuild_V1_DiffResponse {
        let first: Image = try await image(of: request.first, platform: request.platform)
        let second: Image = try await image(of: request.second, platform: request.platform)
        let common: Int = zip(first.layers, second.layers).prefix { $0.id == $1.id }.count
        let lower: [LayerFiles?] = await files(of: first)
        let upper: [LayerFiles?] = lower.prefix(common) + (await files(of: second, from: common))
        let skipped: Int = lower.prefix(common).lastIndex { $0 == nil }.map { $0 + 1 } ?? 0
        async let before: ImageFiles = tree(lower, of: first, skipping: skipped)
        let trees: (ImageFiles, ImageFiles) = try await (tree(upper, of: second, skipping: skipped), before)
        var response: Peerbuild_V1_DiffResponse = try await Computation.run {
            Peerbuild_V1_DiffResponse(FileChanges(from: trees.1, to: trees.0, below: request.path))
        }
        response.first = request.first
        response.second = request.second
        if skipped > 0 {
            response.notes.append(
                Self.note(skipping: skipped) + ", so a file that replaces one of them counts as added")
        }
        guard let old = await stored(first), let new = await stored(second) else {
            // Only the configurations show that layers without an ID are equal.
            guard !first.layers.prefix(skipped).contains(where: \.id.isEmpty) else { throw Self.lacking(first, at: 0) }
            response.notes.append("no live node has the configurations of both images")
            return response
        }
        // Layers that only a registry has have no ID, and can still differ.
        guard old.configuration.rootfs.diffIDs.prefix(skipped) == new.configuration.rootfs.diffIDs.prefix(skipped)
        else {
            throw Self.lacking(first, at: 0)
        }
        response.setSettings(from: old, to: new)
        return response
    }

    func waste(_ request: Peerbuild_V1_WasteRequest) async throws -> Peerbuild_V1_WasteResponse {
        let image: Image = try await image(of: request.ref, platform: request.platform)
        guard !image.build.record.exportsDelta else {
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
                "the layer of \(image.steps[index].prefix(200)) in build \(image.build.entry.reference) is private or on no "
                + "live node; name the image in its registry, or build it again")
    }

    /// The files of a private image are left out, because seeing a build is no login at its registries.
    private func files(of image: Image, from first: Int = 0) async -> [LayerFiles?] {
        var layers: [Peerbuild_V1_RecordedLayer] = Array(image.layers.dropFirst(first))
        for name in Set(layers.filter { !$0.id.isEmpty }.flatMap(\.images)) {
            let isPublic: Bool? = try? await withTimeout(Self.registryTimeout) {
                await builds.backend.isPublic(try Reference(parsing: name), in: image.build.entry.scope)
            }
            for index in layers.indices where layers[index].images.contains(name) && isPublic != true {
                layers[index].id = .init()
            }
        }
        return await builds.manifests(of: layers, within: Self.timeout) { LayerFiles($0) }
    }

    private func tree(_ layers: [LayerFiles?], of image: Image, skipping skipped: Int) async throws -> ImageFiles {
        if let index = layers.dropFirst(skipped).firstIndex(where: { $0 == nil }) {
            throw Self.lacking(image, at: index)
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
            throw BuildError("build \(reference) has images for \(names); choose one with --platform")
        }
        let names: [String: String] = Dictionary(report.vertices.map { ($0.digest, $0.name) }) { first, _ in first }
        return Image(
            build: build, platform: found.platform, layers: found.layers,
            steps: found.layers.enumerated().map { names[$1.vertex] ?? "layer \($0 + 1)" })
    }

    private func stored(_ image: Image) async -> StoredImage? {
        await RecordedDocuments.image(
            of: image.build.record, platform: image.platform, blobs: image.build.entry.blobs, in: builds.history)
    }
}
