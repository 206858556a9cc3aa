internal import DockerfileFrontend
internal import Exporters
internal import Foundation
internal import FoundationEssentials
internal import Interfaces
internal import LLB
internal import OCI
internal import SwiftProtobuf
internal import Telemetry

/// Adds the SBOMs that a build requests to its result.
///
/// Each is produced by a step of the build.
struct SBOMScan: Sendable {
    let build: Build
    /// The platform that the scanner runs on.
    private var platform: Platform { build.node.settings.platforms.first ?? .host }

    /// Returns the result with an SBOM for each non-empty snapshot, unless it already has an SBOM.
    ///
    /// The scanner runs when its output is first read. `targets` lists, by platform id, what is scanned in addition.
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

    /// Parses the SBOM request in the frontend attributes; nil if there is none.
    static func request(_ attributes: [String: String]) throws(BuildError) -> SBOMRequest? {
        do { return try SBOMRequest(attributes) } catch { throw BuildError(error.message) }
    }

    private static func hasSBOM(_ result: BuildResult) -> Bool {
        result.attestations.values.contains { $0.contains { $0.predicateType == StatementDraft.spdx } }
    }

    private static func trees(of result: BuildResult) throws -> [(id: String, reference: BuildReference)] {
        if case .none = result.references { return [] }
        return try ResultPlatforms(result.metadata).entries.compactMap { entry in
            result.nonEmptyReference(for: entry.id).map { (entry.id, $0) }
        }
    }

    private func scanner(_ request: SBOMRequest, resolveMode: String) async throws -> SBOMScanner {
        var query = SourceQuery(Pb_SourceOp(image: request.generator), platform: platform)
        query.resolveMode = resolveMode
        let title = "resolve image config for \(query.source.identifier)"
        let found = try await build.resolve(query, showing: title)
        let config: ImageConfig
        do { config = try JSONDecoder().decode(ImageConfig.self, from: Data(found.config)) } catch {
            throw BuildError("scanner \(request.generator) has no readable image config: \(error)")
        }
        guard config.config.entrypoint?.isEmpty == false || config.config.cmd?.isEmpty == false else {
            throw BuildError("scanner \(request.generator) does not have cmd")
        }
        // A source policy may have replaced the image.
        var image = try found.source.imageName.map { try Reference(parsing: $0) } ?? request.generator
        image.digest = found.digest ?? image.digest
        return SBOMScanner(image: image, config: config, platform: platform, parameters: request.parameters)
    }
}

/// The step that runs a scanner image, following BuildKit's SBOM scanning protocol (docs/attestations).
struct SBOMScanner: Sendable {
    private static let sources = "/run/src"
    private static let destination = "/run/out"
    /// The name of the result's own SBOM; the scanner names each file after the directory that it scans.
    static let coreName = "sbom"

    /// Pinned by digest.
    let image: Reference
    let config: ImageConfig
    /// The platform that the scanner runs on, regardless of the platform of the scanned snapshots.
    let platform: Platform
    let parameters: [String: String]

    /// Returns the graph whose result is the scanner's output directory.
    ///
    /// `name` appears in the step's name. `extras` are scanned in addition to `core`.
    func definition(
        name: String, core: Pb_Definition, extras: [String: Pb_Definition], ignoresCache: Bool
    ) throws -> Pb_Definition {
        var builder = DefinitionBuilder()
        let source = Pb_SourceOp(image: image)
        let root = builder.add(.source(source), platform: platform, metadata: Self.named("load scanner \(shownImage)"))
        var inputs = [root]
        var exec = Pb_ExecOp()
        exec.meta = meta(hasExtras: !extras.isEmpty)
        exec.mounts = [.with { $0.dest = "/" }]
        var trees = [(path: "core/" + Self.coreName, definition: core)]
        trees += extras.sorted { $0.key < $1.key }.map { ("extras/\(Self.coreName)-\($0.key)", $0.value) }
        for (path, definition) in trees {
            let edge = try builder.add(definition)
            if let edge, !inputs.contains(edge) { inputs.append(edge) }
            let input = edge.flatMap { inputs.firstIndex(of: $0) } ?? -1
            exec.mounts.append(
                .with {
                    $0.input = Int64(input)
                    $0.dest = Self.sources + "/" + path
                    $0.readonly = true
                    $0.output = -1
                })
        }
        exec.mounts.append(
            .with {
                $0.input = -1
                $0.dest = Self.destination
                $0.output = 1
            })
        exec.mounts.append(
            .with {
                $0.input = -1
                $0.dest = "/tmp"
                $0.output = -1
                $0.mountType = .tmpfs
                $0.tmpfsOpt = .init()
            })
        exec.mounts.sort { $0.dest < $1.dest }
        let step = builder.add(
            .exec(exec), inputs: inputs, platform: platform,
            metadata: Self.named("[\(name)] generating sbom using \(shownImage)", ignoresCache: ignoresCache))
        return try builder.definition(of: step.output(1))
    }

    /// The image as the user named it.
    private var shownImage: String {
        var shown = image
        if shown.tag != nil { shown.digest = nil }
        return shown.description
    }

    private func meta(hasExtras: Bool) -> Pb_Meta {
        var added = [
            "BUILDKIT_SCAN_DESTINATION": Self.destination + "/",
            "BUILDKIT_SCAN_SOURCE": "\(Self.sources)/core/\(Self.coreName)",
        ]
        if hasExtras { added["BUILDKIT_SCAN_SOURCE_EXTRAS"] = Self.sources + "/extras/" }
        for (name, value) in parameters { added["BUILDKIT_SCAN_" + name] = value }
        let own = (config.config.env ?? []).filter { variable in
            !added.keys.contains { variable.hasPrefix($0 + "=") }
        }
        let directory = config.config.workingDir ?? ""
        return .with {
            $0.args = (config.config.entrypoint ?? []) + (config.config.cmd ?? [])
            $0.env = own + added.sorted { $0.key < $1.key }.map { "\($0.key)=\($0.value)" }
            $0.cwd = directory.hasPrefix("/") ? directory : "/" + directory
        }
    }

    private static func named(_ name: String, ignoresCache: Bool = false) -> Pb_OpMetadata {
        .with {
            $0.description_p["llb.customname"] = name
            $0.ignoreCache = ignoresCache
        }
    }
}
