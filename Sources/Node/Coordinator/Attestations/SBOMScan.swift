internal import DockerfileFrontend
internal import Foundation
internal import Exporters
internal import LLB
internal import OCI
internal import Interfaces
internal import SwiftProtobuf
internal import Telemetry

/// Gives results the SBOMs that their build asks for, each made by a step of the build.
struct SBOMScan: Sendable {
    let build: Build
    /// The platform that the scanner runs on.
    let platform: Platform

    /// The result with an SBOM of each tree that has something in it; one that has an SBOM stays as it is.
    ///
    /// The scanner's steps run when somebody reads what they made. `targets` says by platform id what else is scanned.
    func added(
        to result: BuildResult, attributes: [String: String], targets: [String: ScanTargets]? = nil
    ) async throws -> BuildResult {
        guard let request = try Self.request(attributes), !Self.hasSBOM(result) else { return result }
        let trees = try Self.trees(of: result)
        guard !trees.isEmpty else { return result }
        let span = Span.begin("create sbom attestation")
        defer { span?.end() }
        let scanner = try await scanner(request, resolveMode: attributes["image-resolve-mode"] ?? "default")
        var result = result
        for (id, reference) in trees {
            let target = targets?[id]
            let definition = try scanner.definition(
                name: id, core: reference.definition, extras: target?.extras ?? [:],
                ignoresCache: target?.ignoresCache ?? (attributes["no-cache"] == ""))
            let made = try await build.load(definition)
            result.attestations[id, default: []].append(
                Attestation(
                    kind: .bundle, predicateType: StatementDraft.spdx, contents: .tree(made), path: "/",
                    metadata: ["reason": Array("sbom".utf8), "sbom-core": Array(SBOMScanner.coreName.utf8)]))
        }
        return result
    }

    /// What the attributes ask for, with mistakes as errors of the build.
    static func request(_ attributes: [String: String]) throws(BuildError) -> SBOMRequest? {
        do { return try SBOMRequest(attributes) } catch { throw BuildError(error.message) }
    }

    private static func hasSBOM(_ result: BuildResult) -> Bool {
        result.attestations.values.contains { $0.contains { $0.predicateType == StatementDraft.spdx } }
    }

    private static func trees(of result: BuildResult) throws -> [(id: String, reference: BuildReference)] {
        let references: (String) -> BuildReference?
        switch result.references {
        case .none: return []
        case .single(let reference): references = { _ in reference }
        case .platforms(let all): references = { all[$0] }
        }
        return try ResultPlatforms(result.metadata).entries.compactMap { entry in
            references(entry.id).flatMap { $0.isScratch ? nil : (entry.id, $0) }
        }
    }

    private func scanner(_ request: SBOMRequest, resolveMode: String) async throws -> SBOMScanner {
        var query = SourceQuery(Pb_SourceOp(image: request.generator), platform: platform)
        query.resolveMode = resolveMode
        let title = "resolve image config for \(query.source.identifier)"
        let found = try await build.progress.around(title) { [build, query] vertex in
            try await build.resolve(query, shownBy: vertex)
        }
        let config: ImageConfig
        do { config = try JSONDecoder().decode(ImageConfig.self, from: Data(found.config)) } catch {
            throw BuildError("scanner \(request.generator) has no readable image config: \(error)")
        }
        guard config.config.entrypoint?.isEmpty == false || config.config.cmd?.isEmpty == false else {
            throw BuildError("scanner \(request.generator) does not have cmd")
        }
        // A policy may have put another image in its place.
        var image = try found.source.imageName.map { try Reference(parsing: $0) } ?? request.generator
        image.digest = found.digest ?? image.digest
        return SBOMScanner(image: image, config: config, platform: platform, parameters: request.parameters)
    }
}
